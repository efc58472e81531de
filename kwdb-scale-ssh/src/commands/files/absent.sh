absent() {
case $(ls -dL -- "$1" 2>&1 >/dev/null) in *": No such file or directory" | *": Not a directory") ;; *) false ;; esac
}
