use proptest::prelude::*;

use super::*;

fn context(labels: &BTreeMap<String, String>) -> Context {
    Context::new(&Facts {
        service_id: "s1d",
        service_name: "web",
        service_labels: labels,
        node_id: "n1d",
        node_hostname: "host1",
        architecture: "x86_64",
        os: "linux",
        task_id: "t1d",
        task_name: "web.3.t1d",
        task_slot: "3",
    })
}

fn labels() -> BTreeMap<String, String> {
    let labels = [("tier", "front"), ("com.x/y", "z"), ("n", "")];
    labels
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

#[track_caller]
fn check(text: &str, expected: &str) {
    let actual = context(&labels()).expand(text);
    let actual = actual.unwrap_or_else(|error| error.to_string());
    assert_eq!(actual, expected, "{text}");
}

/// Checks the error after `template: expansion:`.
#[track_caller]
fn reject(text: &str, expected: &str) {
    check(text, &format!("template: expansion:{expected}"));
}

#[test]
fn expands_task_fields() {
    check("plain }} text", "plain }} text");
    check(
        "{{.Service.Name}}-{{.Task.Slot}}.{{.Node.Hostname}}",
        "web-3.host1",
    );
    check(
        "{{.Node.Platform.Architecture}}/{{ .Node.Platform.OS }}",
        "x86_64/linux",
    );
    check("{{.Service.Labels.tier}}", "front");
    check(r#"{{index .Service.Labels "com.x/y"}}"#, "z");
    check(r#"{{index .Service.Labels "none"}}."#, ".");
    check("{{.Service.Labels}}", "map[com.x/y:z n: tier:front]");
    check("{{.Task}}", "{t1d web.3.t1d 3}");
    check(
        "{{(index .Service.Labels \"tier\")}}{{$.Task.ID}}",
        "frontt1d",
    );
}

#[test]
fn evaluates_conditionals_and_loops() {
    check(
        "{{if .Service.Labels.n}}a{{else if eq .Task.Slot \"3\"}}b{{else}}c{{end}}",
        "b",
    );
    check("{{if not .Service.Name}}a{{end}}.", ".");
    check("{{with .Node}}{{.Hostname}}{{end}}", "host1");
    check("{{with .Service.Labels.n}}a{{else}}b{{end}}", "b");
    check(
        "{{range $k, $v := .Service.Labels}}{{$k}}={{$v}};{{end}}",
        "com.x/y=z;n=;tier=front;",
    );
    check("{{range .Service.Labels}}[{{.}}]{{end}}", "[z][][front]");
    check(
        "{{range $i := 5}}{{if eq $i 1}}{{continue}}{{end}}{{if gt $i 2}}{{break}}{{end}}{{$i}}{{end}}",
        "02",
    );
    check("{{range 0}}a{{else}}none{{end}}", "none");
    check("{{$a := 1}}{{if true}}{{$a = 2}}{{end}}{{$a}}", "2");
    check("{{$a := 1}}{{if true}}{{$a := 2}}{{$a}}{{end}}{{$a}}", "21");
    check("a  {{- /* note */ -}}  b {{- 3 -}} c", "ab3c");
}

#[test]
fn functions_match_go() {
    check(
        r#"{{.Service.Name | printf "%s-%03d" "x"}}"#,
        "x-%!d(string=web)",
    );
    check(
        r#"{{printf "%5s|%-5s|%05d|%q|%v|%x|%%" "a" "b" -42 "c\"" true "hi"}}"#,
        r#"    a|b    |-0042|"c\""|true|6869|%"#,
    );
    check(
        r#"{{printf "%d" }}{{printf "a" 1}}"#,
        "%!d(MISSING)a%!(EXTRA int=1)",
    );
    check(
        r#"{{printf "%.2f %6.1f %+d %#x %c" 3.14159 2.55 5 255 'a'}}"#,
        "3.14    2.5 +5 0xff a",
    );
    check(
        r#"{{join "," "a" .Task.ID "c"}}{{len "four"}}{{slice "abcdef" 1 3}}"#,
        "a,t1d,c4bc",
    );
    check(
        r#"{{print 1 2 "a" 3 4}} {{println "x" 1}}"#,
        "1 2a3 4 x 1\n",
    );
    check(
        r#"{{html "<a&'>"}}{{js "it's"}}{{urlquery "a b&c"}}"#,
        "&lt;a&amp;&#39;&gt;it\\'sa+b%26c",
    );
    check(
        r#"{{eq "a" "b" "a"}}{{ne 1 2}}{{lt 1 2}}{{ge "a" "b"}}"#,
        "truetruetruefalse",
    );
    check(r#"{{and 1 0 2}}{{or 0 "" "x"}}{{or 0 ""}}."#, "0x.");
    check(
        "{{`raw {{}}`}}{{\"\\u00e9\\x41\"}}{{0x10}}{{1_000}}{{-5}}{{1.50}}",
        "raw {{}}éA161000-51.5",
    );
}

#[test]
fn errors_include_the_location() {
    reject(
        "{{.Foo}}",
        r#"1:2: executing "expansion" at <.Foo>: can't evaluate field Foo in type *template.Context"#,
    );
    reject(
        "a\nb{{.Service.Labels.none}}",
        r#"2:18: executing "expansion" at <.Service.Labels.none>: map has no entry for key "none""#,
    );
    reject("{{foo}}", r#"1: function "foo" not defined"#);
    reject(r#"{{secret "x"}}"#, r#"1: function "secret" not defined"#);
    reject("\n{{", "2: unclosed action");
    reject("{{if}}{{end}}", "1: missing value for command");
    reject("{{if 1}}", "1: unexpected EOF");
    reject("{{end}}", "1: unexpected {{end}}");
    reject("{{$x}}", r#"1: undefined variable "$x""#);
    reject(
        "{{template \"x\"}}",
        "1: {{template}} is not supported here: inline its content",
    );
    reject(
        r#"{{index "abc" 9}}"#,
        r#"1:2: executing "expansion" at <index "abc" 9>: error calling index: index out of range: 9"#,
    );
}

#[test]
fn payloads_read_environment_secrets_and_configs() {
    let payloads = Payloads {
        env: [("A", "1")].into(),
        secrets: [("key", &b"s3"[..]), ("bin", &b"\xff"[..])].into(),
        configs: [("/etc/c", &b"c"[..])].into(),
    };
    let check = |text: &str, expected: &str, is_secret: bool| {
        let actual = context(&labels()).expand_payload(text, &payloads);
        let actual = actual.unwrap_or_else(|error| Expanded {
            text: error.to_string(),
            is_secret,
        });
        assert_eq!((&*actual.text, actual.is_secret), (expected, is_secret));
    };
    check(
        r#"{{env "A"}}{{env "B"}}{{config "/etc/c"}}{{.Task.Slot}}"#,
        "1c3",
        false,
    );
    check(r#"{{ secret "key" }}"#, "s3", true);
    let exec_error = |name: &str, problem: &str| {
        let place =
            format!("template: expansion:1:2: executing \"expansion\" at <secret \"{name}\">");
        format!("{place}: error calling secret: secret {problem}")
    };
    check(
        r#"{{secret "none"}}"#,
        &exec_error("none", "target none not found"),
        false,
    );
    check(
        r#"{{secret "bin"}}"#,
        &exec_error("bin", "bin is not valid UTF-8"),
        false,
    );
}

#[test]
fn expansion_is_bounded() {
    let exceeds_budget = |text: &str| {
        let actual = context(&labels()).expand(text).expect_err("too much");
        assert!(
            actual.to_string().ends_with("expansion exceeds 16 MiB"),
            "{actual}"
        );
    };
    exceeds_budget(&format!(
        "{{{{$x := `{}`}}}}{}",
        "x".repeat(1000),
        "{{$x = print $x $x}}".repeat(40)
    ));
    exceeds_budget("{{range 9000000000}}{{end}}");
    exceeds_budget("{{range 100000}}{{range 100000}}{{end}}{{end}}");
    let deep = "{{if 1}}".repeat(100_000);
    reject(&deep, "1: more than 50 nested blocks or parentheses");
    let deep = format!("{{{{{}1}}}}", "(".repeat(100_000));
    reject(&deep, "1: more than 50 nested blocks or parentheses");
}

proptest! {
    #[test]
    fn arbitrary_templates_do_not_panic(parts in proptest::collection::vec(prop_oneof![
        Just("{{"), Just("}}"), Just("{{-"), Just("-}}"), Just(" "), Just("\""), Just("`"), Just("'"), Just("\\"), Just("("),
        Just(")"), Just("|"), Just("$x"), Just(":="), Just("="), Just(","), Just("if"), Just("else"), Just("end"), Just("range"),
        Just("with"), Just("printf"), Just("index"), Just("slice"), Just(".Service"), Just(".Labels"), Just("."), Just("5"),
        Just("-1"), Just("0x"), Just("e"), Just("é"), Just("%"), Just("/*"), Just("*/"), Just("break"), Just("\n"), Just("$"),
    ], 0..14)) {
        let _ = context(&labels()).expand(&parts.concat());
        let _ = context(&labels()).expand(&format!("{{{{{}}}}}", parts.concat()));
    }

    #[test]
    fn arbitrary_formats_do_not_panic(format in "[%+\\-# 0-9.sdxqvfcé]{0,12}", number: i64, text in "\\PC{0,5}") {
        let values = [Value::Int(number), Value::Text(text), Value::Float(-0.5)];
        printf::printf(&format, &values);
    }
}
