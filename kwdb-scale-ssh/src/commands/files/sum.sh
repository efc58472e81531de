sum() {
if command -v sha256sum >/dev/null; then h=$(sha256sum)
elif command -v shasum >/dev/null; then h=$(shasum -a 256)
elif command -v openssl >/dev/null; then h=$(openssl dgst -sha256 -r)
else h=-; cat >/dev/null; fi
h=${h%% *}
}
