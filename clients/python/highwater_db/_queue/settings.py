"""Reads the files that settings name, and says which setting to check after a failure."""

import codecs
import os
import ssl
from pathlib import Path

URL = "url or HIGHWATER_URL"
KEY = "token, HIGHWATER_TOKEN or HIGHWATER_TOKEN_FILE"

ADVICE = {
    "unauthorized": f"; give a valid API key in {KEY}",
    "forbidden": f"; give a key that allows this in {KEY}",
    "not_found": f"; check the path in {URL}, which names only the server",
    "unreachable": f"; check that the server runs, and the host and port in {URL}",
}


def read_token(token: str | None, token_file: str | None) -> str:
    """The API key, or nothing."""
    if not token and (path := token_file or os.environ.get("HIGHWATER_TOKEN_FILE")):
        token = _read(path, "token_file" if token_file else "HIGHWATER_TOKEN_FILE", "an API key")
    token = (token or os.environ.get("HIGHWATER_TOKEN", "")).strip()
    if not (token.isascii() and token.isprintable()):
        raise ValueError(f"the API key contains characters that a header cannot hold; check {KEY}")
    return token


def trust(ca_file: str | None) -> ssl.SSLContext:
    """A context with the system's roots and those of the CA file."""
    context = ssl.create_default_context()
    path = ca_file or os.environ.get("HIGHWATER_CA_FILE")
    setting = "ca_file" if ca_file else "HIGHWATER_CA_FILE"
    if path and (pem := _read(path, setting, "PEM certificates")):
        try:
            context.load_verify_locations(cadata=pem.encode("ascii", "ignore").decode())
        except ssl.SSLError as error:
            raise ssl.SSLError(error.errno, f"{path} holds no PEM certificate; check {setting}") from None
    return context


def explain_tls(cause: str) -> str:
    """OpenSSL's text, with what to change."""
    if "WRONG_VERSION_NUMBER" in cause or "record layer failure" in cause:
        return f"this port does not use TLS; use an http:// URL in {URL}"
    if "mismatch" in cause:
        return f"{cause}; use a name that the certificate lists in {URL}"
    if "issuer" in cause or "signed" in cause:
        return f"{cause}; set HIGHWATER_CA_FILE to the CA certificate"
    return cause


def _read(path: str, setting: str, content: str) -> str:
    advice = f"set {setting} to a readable file that holds {content}"
    try:
        data = Path(path).read_bytes()
        return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    except OSError as error:
        raise OSError(error.errno, f"{error.strerror} ({advice})", path) from None
    except UnicodeError:
        raise ValueError(f"{path} is not text; {advice}") from None
