import httpx
from fixture import TOKEN, Case
from highwater_db import stream_token


class Tokens(Case):
    def test_a_token_has_only_the_rights_that_were_asked_for(self) -> None:
        creator = stream_token("tests", prefix=True, scopes=["create"], expires_seconds=60, token=TOKEN)
        reader = stream_token(f"tests/{self.name}", token=TOKEN)
        expected = [("PUT", reader, 403), ("PUT", creator, 201), ("GET", creator, 403), ("GET", reader, 200)]
        for method, token, status in expected:
            response = httpx.request(method, self.url, headers={"Authorization": f"Bearer {token}"}, trust_env=False)
            self.assertEqual(response.status_code, status)
        with self.fails("invalid_request"):
            stream_token("tests/a", expires_seconds=0, token=TOKEN)
        with self.fails("unauthorized"):
            stream_token("tests/a", token="wrong")
