"""Creates the files of Secrets in cert-manager's format: an authority and a certificate."""
from pathlib import Path

from commands import run

NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]


def issue(folder: Path, names: list[str], days: int = 2) -> dict[str, str]:
    """Returns the files of a Secret for these DNS names. The folder keeps the authority for later certificates."""
    authority = folder / "ca.crt"
    if not authority.exists():
        folder.mkdir()
        run("openssl", "req", "-x509", *NEW_KEY, "-keyout", folder / "ca.key", "-out", authority, "-subj", "/CN=authority")

    alternatives = ",".join(f"DNS:{name}" for name in names)
    run("openssl", "req", "-x509", *NEW_KEY, "-keyout", folder / "tls.key", "-out", folder / "tls.crt", "-subj", "/CN=assay",
        "-CA", authority, "-CAkey", folder / "ca.key", "-days", days, "-addext", "basicConstraints=CA:FALSE",
        "-addext", f"subjectAltName={alternatives}", "-addext", "extendedKeyUsage=serverAuth,clientAuth")
    return {name: (folder / name).read_text() for name in ("ca.crt", "tls.key", "tls.crt")}
