use super::*;

fn text(value: &str) -> Kind {
    Kind::Text(value.to_owned())
}

fn number(value: &str) -> Kind {
    Kind::Number(value.to_owned())
}

/// Items without positions, for comparing.
fn shape(items: &[Item]) -> String {
    let one = |item: &Item| format!("{}={}", item.key, value_shape(&item.value));
    items.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn value_shape(value: &Value) -> String {
    match &value.kind {
        Kind::Text(text) => format!("{text:?}"),
        Kind::Number(text) => text.clone(),
        Kind::Bool(value) => value.to_string(),
        Kind::Null => "null".to_owned(),
        Kind::List(values) => {
            let values: Vec<_> = values.iter().map(value_shape).collect();
            format!("[{}]", values.join(" "))
        }
        Kind::Object(items) => format!("{{{}}}", shape(items)),
    }
}

fn read(text: &str) -> String {
    match parse(text) {
        Ok(items) => shape(&items),
        Err(error) => panic!("{error}\n{text}"),
    }
}

fn refused(text: &str) -> String {
    match parse(text) {
        Ok(items) => panic!("read as {}", shape(&items)),
        Err(error) => error.to_string(),
    }
}

#[test]
fn parse_blocks_labels_and_assignments_gives_the_same_items() {
    let nested = "plugins={DataStore={sql={plugin_data={}}}}";
    for written in [
        "plugins { DataStore \"sql\" { plugin_data {} } }",
        "plugins { DataStore sql { plugin_data = {} } }",
        "plugins = { \"DataStore\" = { \"sql\" = { \"plugin_data\" = {} } } }",
        "\"plugins\" \"DataStore\" \"sql\" \"plugin_data\" {\n}",
        "{\"plugins\": {\"DataStore\": {\"sql\": {\"plugin_data\": {}}}}}",
    ] {
        assert_eq!(read(written), nested, "{written}");
    }
}

#[test]
fn parse_accepts_items_with_and_without_commas_and_line_breaks() {
    let expected = "a=1 b=\"x\" c={d=true e=false}";
    for written in [
        "a=1 b=\"x\" c{d=true e=false}",
        "a = 1,\nb = \"x\",\nc {\n  d = true,\n  e = false,\n}\n",
        "# one\na = 1 // two\n/* three\n * lines */ b = \"x\" /**/ c { d = true # four\n e = false }",
        "a = 1\r\nb = \"x\"\r\nc {\r\n\td = true\r\n\te = false\r\n}\r\n",
        "a=1 b=\"x\" c={d=true e=false}",
    ] {
        assert_eq!(read(written), expected, "{written}");
    }
}

#[test]
fn parse_list_accepts_a_trailing_comma_and_any_values() {
    assert_eq!(
        read("a = [\"x\", 1, true, [2], {b = 3},\n  # end\n]\nc = []"),
        "a=[\"x\" 1 true [2] {b=3}] c=[]"
    );
    assert!(refused("a = [1 2]").contains("expected ',' or ']', found the number 2"));
    assert!(refused("a = [1, ").starts_with("line 1, column 5: "));
}

#[test]
fn parse_numbers_keeps_their_notation() {
    assert_eq!(
        read("a=8081 b=-7 c=0x1F d=0755 e=1.5 f=1e3 g=0 h=-2.5e-3"),
        "a=8081 b=-7 c=0x1F d=0755 e=1.5 f=1e3 g=0 h=-2.5e-3"
    );
    for wrong in [
        "a = 10m",
        "a = 127.0.0.1",
        "a = 089",
        "a = 0x",
        "a = -",
        "a = 1e",
    ] {
        assert!(refused(wrong).contains("is not a number"), "{wrong}");
    }
}

#[test]
fn parse_strings_decodes_escapes_of_go() {
    let items = parse(r#"a = "q\" \\ \t\n \101 \x41 é \U0001F600 #//""#).unwrap();
    assert_eq!(items[0].value.kind, text("q\" \\ \t\n A A é 😀 #//"));
    // Templates and interpolation stay unchanged.
    let items = parse(r#"a = "{{ .Subject.CommonName }}" b = "${env("X")}\n""#).unwrap();
    assert_eq!(items[0].value.kind, text("{{ .Subject.CommonName }}"));
    assert_eq!(items[1].value.kind, text("${env(\"X\")}\n"));
    for wrong in [
        r#"a = "\q""#,
        r#"a = "\x4""#,
        r#"a = "\400""#,
        r#"a = "\ud800""#,
        r#"a = "\xff""#,
        "a = \"no end\nb = 1",
        "a = \"no end",
        "a = \"${ no end\"",
        "a = 'x'",
    ] {
        refused(wrong);
    }
}

#[test]
fn parse_here_document_keeps_its_lines() {
    let items = parse("a = <<EOF\n  one\ntwo \"q\"\nEOF\nb = 1").unwrap();
    assert_eq!(items[0].value.kind, text("  one\ntwo \"q\"\n"));
    assert_eq!(items[1].value.kind, number("1"));
    assert_eq!(items[1].at.line, 5);
    let items = parse("a = <<-END\n    one\n      two\n    END\n").unwrap();
    assert_eq!(items[0].value.kind, text("one\n  two\n"));
    // A line has less indentation than the closing one, so nothing is removed.
    let items = parse("a = <<-END\n  one\n    two\n    END").unwrap();
    assert_eq!(items[0].value.kind, text("  one\n    two\n"));
    assert!(refused("a = <<EOF\none\n").contains("end it with a line EOF"));
    refused("a = <<\nb");
    refused("a = < 1");
}

#[test]
fn parse_json_follows_the_rules_of_json() {
    let items = parse(
        "\n {\"server\": {\"bind_port\": 8081, \"x\": null,\n \"y\": \"\\ud83d\\ude00\\/\"}, \
         \"plugins\": {\"KeyManager\": [{\"memory\": {\"plugin_data\": {}}}]}}\n",
    )
    .unwrap();
    assert_eq!(
        shape(&items),
        "server={bind_port=8081 x=null y=\"😀/\"} plugins={KeyManager=[{memory={plugin_data={}}}]}"
    );
    assert_eq!(items[0].at, Position { line: 2, column: 3 });
    for wrong in [
        "{\"a\" = 1}",
        "{a: 1}",
        "{\"a\": {} } b",
        "{\"a\" {}}",
        "{\"a\": \"\\q\"}",
        "{\"a\": # x\n 1}",
        "{",
    ] {
        refused(wrong);
    }
}

#[test]
fn parse_invalid_text_reports_the_position() {
    for (written, error) in [
        (
            "server {\n  a = 1\n",
            "line 1, column 8: this brace is not closed; add }",
        ),
        ("a = 1\n}", "line 2, column 1: expected a key, found '}'"),
        (
            "a = 1\nb 2",
            "line 2, column 3: expected '=' or '{' after \"b\", found the number 2",
        ),
        ("a = b", "line 1, column 5: put \"b\" in quotes"),
        (
            "a \"b\" = 1",
            "line 1, column 7: expected '=' or '{' after \"b\", found '='",
        ),
        ("= 1", "line 1, column 1: expected a key, found '='"),
        (
            "a = ",
            "line 1, column 5: expected a value, found the end of the file",
        ),
        (
            "a = 1 /* x",
            "line 1, column 7: this comment is not closed; add */",
        ),
        ("a = %", "line 1, column 5: unexpected character '%'"),
        ("true = 1", "line 1, column 1: expected a key, found true"),
    ] {
        assert_eq!(refused(written), error, "{written}");
    }
}

#[test]
fn parse_deep_or_large_text_fails() {
    let nested = |open: &str, close: &str, levels: usize| {
        format!("a = {}1{}", open.repeat(levels), close.repeat(levels))
    };
    read(&nested("[", "]", DEPTH_MAX - 1));
    assert!(refused(&nested("[", "]", DEPTH_MAX)).contains("deeper"));
    assert!(refused(&nested("[", "]", 400_000)).contains("deeper"));
    assert!(refused(&"a ".repeat(400_000)).contains("deeper"));
    assert!(refused(&"a{".repeat(400_000)).contains("deeper"));
    assert!(refused(&"{\"a\":".repeat(200_000)).contains("deeper"));
    let largest = format!("a = \"{}\"", "x".repeat(BYTES_MAX - 6));
    read(&largest);
    assert!(refused(&format!("{largest} ")).contains("larger"));
}
