case $(WATCHexport -p) in
*KWBASE_*) unset _kwdb_v $(env | sed -n 's/^\(KWBASE_[A-Za-z0-9_]*\)=.*/\1/p') ;;
esac
LC_ALL=C; export LC_ALL
