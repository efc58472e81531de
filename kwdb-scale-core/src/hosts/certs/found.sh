archive() {
  as= archive=$1
  if [ ! -e "$1" ] && [ ! -L "$1" ]; then emit Aabsent; return 0; fi
  if [ ! -f "$1" ]; then emit Aother; return 0; fi
  if [ ! -r "$1" ]; then
    if [ "${may_root:-yes}" = yes ] && bound sudo -n head -c 1 "$1" >/dev/null 2>&1; then as='sudo -n'; else emit Adenied; return 0; fi
  fi
  for tool in tar gzip; do
    command -v "$tool" >/dev/null 2>&1 || { emit Atools; return 0; }
  done
  emit "A$({ packed | bound tar -tvzf - 2>/dev/null; echo "$?"; } | head -c 4096 |
    sed 's/^\(.\).* \(\.\/\)\{0,1\}/\1 /' | tr -d '\000')"
  # `entry` tries the name with and without ./ and ignores the error for the one that is missing.
  pem=$(entry ca.crt | tr -d '\000' | sed -n '/-----BEGIN CERTIFICATE-----/,/-----END CERTIFICATE-----/p')
  emit "C$pem"
  of_certificate=$(printf '%s\n' "$pem" | bound openssl x509 -noout -pubkey 2>/dev/null)
  of_key=$(entry ca.key | bound openssl pkey -pubout -passin pass: 2>/dev/null)
  case $of_certificate,$of_key in
  ,*) ;;
  *,) entry ca.key | grep -q -e '-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----' || emit Bnone ;;
  *) if [ "$of_certificate" = "$of_key" ]; then emit Byes; else emit Bno; fi ;;
  esac
}
entry() { packed | bound tar -xzOf - "$1" "./$1" 2>/dev/null | head -c @FILE@; }
packed() { bound $as head -c @PACKED@ "$archive" 2>/dev/null; }
