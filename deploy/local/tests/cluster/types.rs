//! The command `types`. That its output compiles is tested with the TypeScript compiler, in
//! `loadtests/scenarios/javascript`.

use crate::program::{Local, printed, refused};

#[tokio::test]
async fn types_describe_the_kinds_of_the_cluster() {
    let url = &Local::shared().await.greeting.url;
    let types = printed(&["types", "--url", url]).await;
    for part in ["export interface Kinds {", "\"add-item\": CartAddItemCommand;", "export type CounterReply = number;"]
    {
        assert!(types.contains(part), "{part} is not in {types}");
    }
    let wide = printed(&["types", "--url", url, "--bigint", "--kind", "counter"]).await;
    assert!(wide.contains("export type CounterReply = number | bigint;"), "{wide}");
    assert!(!wide.contains("Cart") && !types.contains("berth-consumer"));
    let (code, errors) = refused(&["types", "--url", url, "--kind", "carts"]).await;
    assert!(code == Some(1) && errors.contains("no kind \"carts\"") && errors.contains("\"cart\""), "{errors}");
}

#[tokio::test]
async fn types_name_the_port_to_ask() {
    let (code, errors) = refused(&["types", "--url", &Local::shared().await.greeting.admin]).await;
    assert!(code == Some(1) && errors.contains("is it the REST API of a gateway?"), "{errors}");
}

/// That the output passes mypy and `go vet` is tested with the clients, by `shared/conformance/typed.py`.
#[tokio::test]
async fn types_of_a_folder_need_no_cluster() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/template/kinds");
    let go = printed(&["types", "--kinds", folder, "--language", "go", "--package", "seats"]).await;
    assert!(go.contains("package seats") && go.contains("SeatRejectionNotHeld") && !go.contains("Counter"), "{go}");
    for (options, cause) in [
        (["--language=go", "--bigint"], "only for TypeScript"),
        (["--language=python", "--package=a"], "only for Go"),
        (["--language=go", "--package=func"], "no keyword"),
        (["--language=go", "--url=http://127.0.0.1:1"], "cannot be used with"),
    ] {
        let (_, errors) = refused(&["types", "--kinds", folder, options[0], options[1]]).await;
        assert!(errors.contains(cause), "{errors}");
    }
}
