//! Where a request shows its token.

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE};
use security::bearer_token;

/// The cookie with which the console shows its token.
pub(crate) const NAME_OF_COOKIE: &str = "__Host-tinykv-token";

/// Returns the token in the headers of a request: programs send it in `Authorization`, and the console in a cookie.
pub(crate) fn token_of(headers: &HeaderMap) -> Option<&str> {
    if headers.contains_key(AUTHORIZATION) {
        return bearer_token(headers);
    }
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs =
        cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.split_once('='));
    pairs.find(|(name, _)| name.trim() == NAME_OF_COOKIE).map(|(_, token)| token.trim())
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn programs_and_browsers_show_their_token() {
        let cases: [(HeaderName, &str, Option<&str>); 6] = [
            (AUTHORIZATION, "Bearer tinykv_1", Some("tinykv_1")),
            (AUTHORIZATION, "bearer tinykv_1", Some("tinykv_1")),
            (AUTHORIZATION, "Basic YTpi", None),
            (COOKIE, "a=b; __Host-tinykv-token=tinykv_1", Some("tinykv_1")),
            (COOKIE, "__Host-tinykv-token=tinykv_1; a=b", Some("tinykv_1")),
            (COOKIE, "other__Host-tinykv-token=tinykv_1", None),
        ];
        for (name, value, token) in cases {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            assert_eq!(token_of(&headers), token, "{value}");
        }
    }
}
