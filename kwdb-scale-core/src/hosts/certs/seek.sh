dir=$2 tag=$3
[ ! -e "$dir/.$4.$tag" ] || emit "L$dir/.$4.$tag"
archive "$dir/$4"
emit E
