//! Forecasts of a plan's duration and data movement, on a simulated cluster.

use std::time::Duration;

use kwdb_scale::core::forecast::{self, Forecast};
use kwdb_scale::sim::{SimHost, TableSpec, World};
use kwdb_scale::{Change, Cluster, Pace, Plan};

async fn plan_and_forecast(cluster: &Cluster, change: Change) -> (Plan, Forecast) {
    let review = cluster.review(change).await.unwrap();
    (review.plan.unwrap(), review.forecast.unwrap())
}

#[tokio::test]
async fn first_removal_is_forecast_from_the_settings_to_within_a_factor_of_two() {
    let world = World::started(7);
    world.advance(Duration::from_hours(1));
    let cluster = Cluster::simulated(&world);

    let (plan, forecast) = plan_and_forecast(&cluster, Change::remove(["n7"])).await;
    assert!(forecast.basis.starts_with("the servers' settings"), "{forecast}");

    let began = world.now();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    let took = world.now().duration_since(began).as_secs_f64();
    let ratio = forecast.duration.known().unwrap().as_secs_f64() / took;
    let within_a_factor_of_two = 0.5..=2.0;
    assert!(within_a_factor_of_two.contains(&ratio), "{took} s taken: {forecast}");
}

#[tokio::test]
async fn second_removal_is_forecast_from_the_first() {
    let world = World::started(7);
    let settle = || world.advance(Duration::from_hours(1));
    settle();
    let cluster = Cluster::simulated(&world);
    let first = cluster.plan(Change::remove(["n7"])).await.unwrap();
    cluster.start(first).await.unwrap().wait().await.unwrap();
    settle();

    let (_, second) = plan_and_forecast(&cluster, Change::remove(["n6"])).await;

    // The basis names the earlier removal by its date.
    let date = second.basis.strip_prefix("the removal of ");
    let first_digits_of_year = "20";
    assert!(date.is_some_and(|date| date.starts_with(first_digits_of_year)), "{second}");
}

#[tokio::test]
async fn scale_out_forecast_matches_the_replicas_moved_and_the_duration() {
    let world = World::started(5);
    world.add_host(SimHost::numbered(6));
    world.advance(Duration::from_hours(1));
    let cluster = Cluster::simulated(&world);
    let (plan, forecast) = plan_and_forecast(&cluster, Change::add(["n6"])).await;
    let expected_replicas = *forecast.replicas.known().unwrap();

    let began = world.now();
    cluster.start(plan).await.unwrap().wait().await.unwrap();
    let took = world.now().duration_since(began).as_secs_f64();

    let ratio = forecast.duration.known().unwrap().as_secs_f64() / took;
    let within_a_factor_of_three = 0.33..=3.0;
    assert!(within_a_factor_of_three.contains(&ratio), "{took} s taken: {forecast}");

    let new = world.node_on("n6").unwrap();
    let replicas = world.cluster().replica_count(new);
    let tolerance = expected_replicas / 4 + 2;
    assert!(replicas.abs_diff(expected_replicas) <= tolerance, "{replicas} replicas came: {forecast:?}");
}

#[tokio::test]
async fn empty_plan_is_forecast_to_move_nothing() {
    let world = World::started(6);
    world.advance(Duration::from_hours(1));
    let cluster = Cluster::simulated(&world);

    // A list of the present members changes nothing.
    let nothing = cluster.plan(Change::members(["n1", "n2", "n3", "n4", "n5", "n6"])).await.unwrap();
    assert!(nothing.is_empty());
    let no_measurements = None;
    let forecast = forecast::forecast(&cluster.observe().await.unwrap(), &nothing, no_measurements);
    assert_eq!(forecast.to_string(), "moves nothing, and takes no time\n");
}

#[tokio::test]
#[ignore = "slow"]
async fn removal_of_a_dead_node_is_forecast_at_full_pace_by_default() {
    let world = World::started(5);
    world.cluster().create_table(TableSpec::new("app", "small", 400)).unwrap();
    world.advance(Duration::from_secs(900));
    world.kill("n5");
    let until_seen_down = Duration::from_secs(60);
    world.advance(until_seen_down);

    let cluster = Cluster::simulated(&world);
    let estimate = async |pace| {
        let review = cluster.review(Change::remove(["n5"]).gone().pace(pace)).await.unwrap();
        *review.forecast.unwrap().duration.known().unwrap()
    };

    // `Tail` is the default. `Server` is slower, because it waits for KWDB to find the ranges itself.
    assert_eq!(estimate(Pace::Tail).await, estimate(Pace::Full).await);
    assert!(estimate(Pace::Tail).await < estimate(Pace::Server).await);
}
