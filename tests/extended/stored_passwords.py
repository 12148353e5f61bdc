"""Prints which forms of a known password each subdirectory of a directory holds. Run by secrets.rs."""

import hashlib
import hmac
import re
import sys
from pathlib import Path

# The postcard encoding of 4096 iterations, a salt of 16 bytes, and the length of the keys.
VERIFIER = re.compile(rb"\x80\x20\x10(.{16})[\x20\x40]", re.DOTALL)


def main():
    """Finds the salts in the files, and searches for the values derived from them, as bytes and as JSON."""
    top, password = Path(sys.argv[1]), sys.argv[2].encode()
    files = {path: path.read_bytes().rstrip(b"\0") for path in top.rglob("*") if path.is_file()}
    forms = {password: "Password"}
    for content in files.values():
        for salt in VERIFIER.findall(content):
            salted = hashlib.pbkdf2_hmac("sha256", password, salt, 4096)
            forms[salted] = "SaltedPassword"
            forms[hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()] = "StoredKey"
    found = {
        f"{path.relative_to(top).parts[0]} {name}"
        for path, content in files.items()
        for value, name in forms.items()
        if value in content or ",".join(map(str, value)).encode() in b"".join(content.split())
    }
    print("\n".join(sorted(found)))


if __name__ == "__main__":
    main()
