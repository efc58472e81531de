# Prints the bytes of the input in hexadecimal, in one line.
digits() { echo $(od -An -v -tx1 2>/dev/null); }
# Prints the public part of the key in file $1, in the format $2.
public_key() { bound openssl pkey -in "$1" -pubout -outform "$2" -passin pass: 2>/dev/null </dev/null; }
pair() {
  [ -f "$2" ] || return 0
  if [ ! -r "$1" ] || [ ! -r "$2" ]; then emit 'Kpair it is not readable'
  elif ! grep -q -e '-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----' < "$2"; then emit 'Kpair none'
  elif ! command -v openssl >/dev/null 2>&1; then emit 'Kpair the host has no openssl'
  else
    # A certificate contains the public key verbatim. Searching for it is ten times as fast as parsing the
    # certificate with openssl.
    held=$(public_key "$2" DER | digits)
    whole=$(sed -n -e '/-----END/q' -e '/-----BEGIN/d' -e p < "$1" | base64 -d 2>/dev/null | digits)
    case $held,$whole in
    ,*) ;;
    *,*"$held"*) emit 'Kpair yes'; return 0 ;;
    esac
    of_key=$(public_key "$2" PEM)
    of_certificate=$(bound openssl x509 -in "$1" -noout -pubkey 2>/dev/null </dev/null)
    if [ -z "$of_certificate" ]; then emit 'Kpair openssl does not read the certificate'
    elif [ -z "$of_key" ]; then emit 'Kpair none'
    elif [ "$of_certificate" = "$of_key" ]; then emit 'Kpair yes'
    else emit 'Kpair no'; fi
  fi
}
# Reports the release of the program $1, under the key $2 or else version.
version() {
  path=$1 tag=K${2:-version}
  if in_image "$path"; then
    said=$(time_limit='timeout 20' && run_kwbase "$path" version 2>&1)
    emit "$tag-state $?"
    printf '%s %.4096s\0' "$tag" "$said"
    path=
    return 0
  fi
  case $path in */*) ;; *) path=$(command -v "$1" 2>/dev/null) || path= ;; esac
  if [ -z "$path" ] || [ ! -e "$path" ]; then emit "$tag-state absent"
  elif [ ! -f "$path" ] || [ ! -x "$path" ]; then emit "$tag-state denied"
  else
    drop_to_owner_of "$path"
    # The program is large, and loads slowly on a busy host.
    said=$(bound_secs=20 && bound $drop "$path" version 2>&1 </dev/null)
    emit "$tag-state $?"
    printf '%s %.4096s\0' "$tag" "$said"
  fi
}
