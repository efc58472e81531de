set -eu
mkdir -p "$(dirname "$1")"
cat > "$1.kwdb-lab"
chmod "$2" "$1.kwdb-lab"
mv -fT "$1.kwdb-lab" "$1"
