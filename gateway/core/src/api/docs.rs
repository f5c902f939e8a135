//! `/docs`: Swagger UI for the API description. It is embedded in the program, loads nothing from elsewhere, and its content
//! security policy allows only its own scripts.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};

use super::Body;

/// One file of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum File {
    Page,
    Script,
    Style,
    ViewerScript,
    ViewerStyle,
}

/// Forbids inline scripts and styles, other hosts, embedding, and forms that lead elsewhere.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

impl File {
    pub(crate) fn parse(path: &str) -> Option<Self> {
        match path {
            "/docs" => Some(Self::Page),
            "/docs/script.js" => Some(Self::Script),
            "/docs/style.css" => Some(Self::Style),
            "/docs/swagger-ui-bundle.js" => Some(Self::ViewerScript),
            "/docs/swagger-ui.css" => Some(Self::ViewerStyle),
            _ => None,
        }
    }

    pub(crate) fn answer(self) -> Response<Body> {
        let (media_type, content): (_, Bytes) = match self {
            Self::Page => ("text/html; charset=utf-8", include_str!("docs/page.html").into()),
            Self::Script => ("text/javascript; charset=utf-8", include_str!("docs/script.js").into()),
            Self::Style => ("text/css; charset=utf-8", include_str!("docs/style.css").into()),
            Self::ViewerScript => ("text/javascript; charset=utf-8", viewer_file("swagger-ui-bundle.js")),
            Self::ViewerStyle => ("text/css; charset=utf-8", viewer_file("swagger-ui.css")),
        };
        let mut response = Response::new(Body::new(content));
        *response.status_mut() = StatusCode::OK;
        let headers: [(HeaderName, &'static str); 4] = [
            (header::CONTENT_TYPE, media_type),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
        ];
        for (name, value) in headers {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

fn viewer_file(name: &str) -> Bytes {
    let file = utoipa_swagger_ui::serve(name, Arc::default()).ok().flatten();
    match file.expect("the library embeds this file").bytes {
        Cow::Borrowed(bytes) => Bytes::from_static(bytes),
        Cow::Owned(bytes) => bytes.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [&str; 3] =
        [include_str!("docs/page.html"), include_str!("docs/script.js"), include_str!("docs/style.css")];

    #[test]
    fn the_page_names_no_other_host_and_keeps_to_its_policy() {
        for file in FILES {
            // This one is only the example of a field whose format is `uri`.
            let file = file.replace("`https://example.com/", "");
            assert!(!file.contains("//cdn") && !file.contains("http://") && !file.contains("https://"));
        }
        let page = FILES[0];
        assert_eq!(page.matches("<script").count(), 2);
        assert!(page.contains("<script src=\"docs/script.js\" defer></script>"));
        assert!(!page.contains("<style") && !page.contains(" style=") && !page.contains(" onclick="));
        for markup in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
            assert!(!FILES[1].contains(markup), "{markup}");
        }
    }

    #[test]
    fn each_file_is_served_under_a_strict_policy() {
        for (path, media_type) in [
            ("/docs", "text/html"),
            ("/docs/script.js", "text/javascript"),
            ("/docs/style.css", "text/css"),
            ("/docs/swagger-ui-bundle.js", "text/javascript"),
            ("/docs/swagger-ui.css", "text/css"),
        ] {
            let response = File::parse(path).unwrap().answer();
            assert!(response.headers()["content-type"].to_str().unwrap().starts_with(media_type));
            let policy = response.headers()["content-security-policy"].to_str().unwrap();
            assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"));
        }
        assert_eq!(File::parse("/docs/"), None);
    }
}
