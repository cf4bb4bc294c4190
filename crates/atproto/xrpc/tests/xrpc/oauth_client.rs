//! An OAuth client whose every step a test can alter.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::network::text;
use crate::wire::{self, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

pub const ISSUER: &str = "https://pds.test";
pub const REDIRECT: &str = "http://127.0.0.1:8123/back";

pub fn digest(text: &str) -> String {
    BASE64.encode(Sha256::digest(text))
}

fn unique() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("{:050}", COUNT.fetch_add(1, Ordering::Relaxed))
}

pub fn key(seed: u8) -> SigningKey {
    SigningKey::from_secret(Curve::P256, &[seed; 32]).expect("a key")
}

pub fn jwk(key: &SigningKey) -> Value {
    let (curve, point) = match key.public() {
        PublicKey::P256(public) => ("P-256", public.to_sec1_point(false)),
        PublicKey::K256(public) => ("secp256k1", public.to_sec1_point(false)),
    };
    json!({ "kty": "EC", "crv": curve, "kid": "one", "x": BASE64.encode(&point.as_bytes()[1..33]), "y": BASE64.encode(&point.as_bytes()[33..]) })
}

/// Signs `{ header, claims }`.
pub fn jwt(key: &SigningKey, token: &Value) -> String {
    let signed = ["header", "claims"].map(|part| BASE64.encode(token[part].to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(key.sign(signed.as_bytes())))
}

pub fn encoded(fields: &Value) -> String {
    let pairs = fields.as_object().expect("an object").iter().filter_map(|(name, value)| Some((name, value.as_str()?)));
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}

/// `base` with the fields of `change`.
pub fn with(mut base: Value, change: &Value) -> Value {
    base.as_object_mut().expect("an object").extend(change.as_object().cloned().unwrap_or_default());
    base
}

/// The parameters of a redirect.
pub fn redirect_params(response: &Response) -> BTreeMap<String, String> {
    let location = response.header("location").unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&response.body)));
    form_urlencoded::parse(location.rsplit(['?', '#']).next().unwrap_or_default().as_bytes()).into_owned().collect()
}

#[derive(Clone)]
pub struct Client<'a> {
    pub home: &'a AuthServer,
    pub id: String,
    pub scope: String,
    pub redirect: String,
    pub dpop: SigningKey,
    /// The key of a confidential client.
    pub secret: Option<SigningKey>,
}

impl<'a> Client<'a> {
    pub fn local(home: &'a AuthServer, scope: &str) -> Self {
        let id = format!(
            "http://localhost?{}",
            encoded(&json!({ "redirect_uri": "http://127.0.0.1/back", "scope": scope }))
        );
        Self { home, id, scope: scope.into(), redirect: REDIRECT.into(), dpop: key(1), secret: None }
    }

    /// A valid DPoP proof, before it is signed.
    pub fn proof(&self, method: &str, path: &str, token: Option<&str>) -> Value {
        let nonce = self.home.server.get("/oauth/sessions").header("dpop-nonce").map(str::to_owned);
        let algorithm = if matches!(self.dpop, SigningKey::K256(_)) { "ES256K" } else { "ES256" };
        json!({
            "header": { "typ": "dpop+jwt", "alg": algorithm, "jwk": jwk(&self.dpop) },
            "claims": {
                "htm": method, "htu": format!("{ISSUER}{path}"), "iat": self.home.clock.seconds(), "jti": unique(),
                "nonce": nonce, "ath": token.map(digest),
            },
        })
    }

    pub fn assertion(&self, change: &Value) -> Value {
        let claims =
            json!({ "iss": self.id, "sub": self.id, "aud": ISSUER, "iat": self.home.clock.seconds(), "jti": unique() });
        let token = json!({ "header": { "alg": "ES256", "kid": "one" }, "claims": with(claims, change) });
        self.secret.as_ref().map(|key| jwt(key, &token)).into()
    }

    pub fn form(&self, path: &str, headers: &[(&str, &str)], fields: &Value) -> Response {
        let kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
        let own = json!({ "client_id": self.id, "client_assertion_type": kind, "client_assertion": self.assertion(&Value::Null) });
        let headers = [headers, &[("content-type", "application/x-www-form-urlencoded")]].concat();
        wire::request_once(
            self.home.server.address,
            "POST",
            path,
            &headers,
            Some(encoded(&with(own, fields)).as_bytes()),
        )
    }

    pub fn post_with_proof(&self, path: &str, fields: &Value) -> Response {
        self.form(path, &[("dpop", &jwt(&self.dpop, &self.proof("POST", path, None)))], fields)
    }

    /// Sends a pushed authorization request without a DPoP proof. Returns the response and the PKCE code verifier.
    pub fn push(&self, change: &Value) -> (Response, String) {
        let verifier = unique();
        let fields = json!({
            "response_type": "code", "redirect_uri": self.redirect, "scope": self.scope, "state": "s&1",
            "code_challenge": digest(&verifier), "code_challenge_method": "S256",
        });
        (self.form("/oauth/par", &[], &with(fields, change)), verifier)
    }

    pub fn page(&self, pushed: &Response) -> Response {
        assert_eq!(pushed.status, 201, "{}", String::from_utf8_lossy(&pushed.body));
        let query = encoded(&json!({ "client_id": self.id, "request_uri": pushed.json()["request_uri"] }));
        self.home.server.get(&format!("/oauth/authorize?{query}"))
    }

    /// Loads the consent page and submits its form.
    pub fn decide(&self, pushed: &Response, change: &Value) -> Response {
        let page = self.page(pushed);
        let html = String::from_utf8_lossy(&page.body);
        let csrf = html.split(r#"name="csrf" value=""#).nth(1).and_then(|rest| rest.split('"').next());
        let cookie = page.header("set-cookie").and_then(|cookie| cookie.split(';').next()).unwrap_or_default();
        let fields = json!({
            "request_uri": pushed.json()["request_uri"], "csrf": csrf, "decision": "allow",
            "identifier": "alice.pds.test", "password": PASSWORD,
        });
        self.form("/oauth/authorize", &[("cookie", cookie)], &with(fields, change))
    }

    /// The fields of a token request for a new code.
    pub fn code(&self, change: &Value) -> Value {
        let (pushed, verifier) = self.push(change);
        let code = &redirect_params(&self.decide(&pushed, &Value::Null))["code"];
        json!({ "grant_type": "authorization_code", "code": code, "code_verifier": verifier, "redirect_uri": self.redirect })
    }

    pub fn log_in(&self) -> Value {
        self.post_with_proof("/oauth/token", &self.code(&Value::Null)).ok()
    }

    pub fn refresh(&self, tokens: &Value) -> Response {
        self.post_with_proof(
            "/oauth/token",
            &json!({ "grant_type": "refresh_token", "refresh_token": tokens["refresh_token"] }),
        )
    }

    /// Calls an XRPC method. A null input makes it a query.
    pub fn call(&self, tokens: &Value, method: &str, input: Value) -> Response {
        let (token, verb) = (text(&tokens["access_token"]), if input.is_null() { "GET" } else { "POST" });
        let proof = jwt(&self.dpop, &self.proof(verb, &format!("/xrpc/{method}"), Some(&token)));
        self.home.send(
            method,
            &[("authorization", &format!("DPoP {token}")), ("dpop", &proof)],
            Some(input).filter(|input| !input.is_null()),
        )
    }

    pub fn session(&self, tokens: &Value) -> Response {
        self.call(tokens, "com.atproto.server.getSession", Value::Null)
    }
}
