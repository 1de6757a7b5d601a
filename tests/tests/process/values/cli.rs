//! The commands that deal with values, and profiles.

use super::{CLUSTER, Topic, values};
use pubsub_tests::cluster::process::binary;
use serde_json::{Value, json};
use std::process::{Output, Stdio};
use tokio::process::Command;

impl Topic<'_> {
    /// Prepares a command, in which `{}` stands for the topic's name.
    fn command(&self, line: &str) -> Command {
        let directory = self.cluster.dir().join(&self.name);
        std::fs::create_dir_all(&directory).unwrap();

        let mut command = Command::new(binary("pubsub"));
        let words = line.split(' ');
        command
            .args(words.map(|word| word.replace("{}", &self.name)))
            .env_clear()
            .env("PUBSUB_BROKERS", self.cluster.url(1))
            .env("HOME", &directory)
            .current_dir(directory)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Output {
        let output = self.command(line).output().await.unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        output
    }

    async fn printed(&self, line: &str) -> String {
        String::from_utf8(self.run(line).await.stdout).unwrap()
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        let directory = self.cluster.dir().join(&self.name);
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(file), content).unwrap();
    }
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_warns_of_json_as_text_and_of_empty_lines() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    topic.write("events.ndjson", "{\"n\":1}\n{\"n\":2}\n\n");

    for (line, expected) in [
        (r#"publish {} {"total":2}"#, [1, 0]),
        ("produce {} -f events.ndjson", [1, 1]),
        ("publish {} -f events.ndjson --text", [0, 0]),
        (r#"publish {} {"total":2} --json"#, [0, 0]),
        ("publish {} [INFO]", [0, 0]),
    ] {
        let said = errors(&topic.run(line).await);
        let counts = ["looks like JSON", "an empty line"].map(|it| said.matches(it).count());
        assert_eq!(counts, expected, "{line}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_from_a_file_rejects_a_line_by_its_number_and_path() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    let schema = &super::validation::orders("enforce")["schema"];
    topic.write("order.json", format!("\u{feff}{schema}\r\n"));
    let alter = "topic alter {} --value-format json --schema order.json --validation enforce";
    topic.run(alter).await;
    assert!(topic.printed("topic describe {}").await.contains("enforce"));

    topic.write("orders.ndjson", "{}\n{}\n{\"total\":\"2\"}\n{}\n");
    let mut publish = topic.command("publish {} --json -f orders.ndjson");
    let output = publish.output().await.unwrap();
    let said = errors(&output);
    assert!(!output.status.success(), "{said}");
    for part in ["line 3: ", "invalid at /total", "--from-line 3"] {
        assert!(said.contains(part), "{said}");
    }
    assert_eq!(topic.consume().await.len(), 2);

    topic.run("topic alter {} --no-schema").await;
    topic.run("publish {} --json -f orders.ndjson").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_printed_and_copied_exactly_in_every_format() {
    let cluster = CLUSTER.get().await;
    let sent: [&[u8]; 7] = [
        b" {\"a\":\n1}\n",
        b"a",
        b"\"a\"",
        b"12",
        b"null",
        b"",
        b"\xff",
    ];
    for format in ["auto", "json", "text", "bytes", "legacy"] {
        let topic = Topic::create(&cluster, json!({"value_format": format})).await;
        assert_eq!(topic.produce(&sent, None).await.0, 0);
        let read = "consume {} --from earliest --until-end --format";
        let raw = topic.run(&format!("{read} raw")).await;
        assert_eq!(raw.stdout, sent.concat(), "{format}");

        for value in [json!("b"), json!({"b": 1}), Value::Null] {
            topic.publish(json!({"value": value})).await;
        }
        let json_null = json!({"value": null, "json_null": true});
        topic.publish(json_null).await;
        for value in [&b"null"[..], b" null\n", b"[1]\n"] {
            let value = &super::bytes(value)["base64"];
            let record = json!({"value": value, "value_encoding": "base64"});
            topic.publish(record).await;
        }

        let copy = Topic::create(&cluster, json!({"value_format": format})).await;
        copy.write("records", topic.run(&format!("{read} json")).await.stdout);
        copy.run("publish {} --records -f records").await;
        assert_eq!(copy.consume().await, topic.consume().await, "{format}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_published_without_quotes_and_without_guessing_its_encoding() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    let digits = b"1\x002\x003\x00";
    topic.write("digits", digits);

    topic.run("publish {} hello").await;
    topic.run("publish {} -f digits").await;

    let expected = [Some(b"hello".to_vec()), Some(digits.to_vec())];
    assert_eq!(topic.consume().await, expected);
    for line in ["publish {} --json -f digits", "topic create-all digits"] {
        let said = errors(&topic.command(line).output().await.unwrap());
        assert!(said.contains("without a byte-order mark"), "{line}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_json_null_is_copied_from_every_command_that_prints_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"compact": true})).await;
    let record = json!({"key": "k", "value": null, "json_null": true});
    topic.publish(record).await;

    for line in [
        "get {} k -o json",
        "history {} k -o json",
        "subscribe {}* --from earliest --max 1 -o json",
    ] {
        let copy = Topic::create(&cluster, json!({})).await;
        copy.write("records", topic.run(line).await.stdout);
        copy.run("publish {} --records -f records").await;
        assert_eq!(copy.consume().await, [Some(b"null".to_vec())], "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_option_tombstone_deletes_a_key() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    topic.run("publish {} --key k --json null").await;
    topic.run("publish {} --key k --tombstone").await;
    assert_eq!(topic.consume().await, [Some(b"null".to_vec()), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_line_break_in_a_value_is_never_changed_by_default() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({"compact": true})).await;
    for (key, value) in [("a", "one"), ("b", "two\nlines")] {
        topic.publish(json!({"key": key, "value": value})).await;
    }
    assert_eq!(topic.printed("get {} b").await, "two\nlines\n");

    for selector in ["{}", "{}*"] {
        let file = std::fs::File::create(cluster.dir().join(&topic.name).join("out")).unwrap();
        let line = format!(
            "subscribe {selector} --group {{}}-{} --until-end",
            selector.len()
        );
        let child = topic
            .command(&line)
            .stdout(file)
            .stderr(Stdio::piped())
            .spawn();
        let stopped = child.unwrap().wait_with_output().await.unwrap();
        assert!(
            errors(&stopped).contains("0:1 has a line break"),
            "{stopped:?}"
        );

        let rest = topic.printed(&format!("{line} -o value")).await;
        assert!(
            rest.ends_with("\"two\\nlines\"\n") && !rest.contains("one"),
            "{rest}"
        );
    }
    let history = topic.command("history {} b").output().await.unwrap();
    assert!(errors(&history).contains("line break"), "{history:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_gets_the_exact_bytes_in_every_format() {
    let cluster = CLUSTER.get().await;
    let sent: [&[u8]; 5] = [b" [1]\n", b"\"Smith\"", b"1.10", b"null", b"\xff"];
    for format in ["auto", "json", "text", "bytes", "legacy"] {
        let topic = Topic::create(&cluster, json!({"value_format": format})).await;
        assert_eq!(topic.produce(&sent, None).await.0, 0);
        topic.publish(json!({"value": null})).await;
        topic.write("job", "/bin/cat; printf %s \"$PUBSUB_TOMBSTONE\"");

        let work = "work {} --group {} --max 6 --exec /bin/sh job";
        let expected = [&sent.concat()[..], b"true"].concat();
        assert_eq!(topic.run(work).await.stdout, expected, "{format}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_searches_values_and_stops_at_a_time() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    for n in 1..=3 {
        let line = format!("publish {{}} --json {{\"n\":{n}}}");
        topic.run(&line).await;
    }
    let records = topic.records("").await;
    assert_eq!(values(&records).len(), 3);

    let until = format!("--until timestamp:{}", records[2]["ts_ms"]);
    for (options, expected) in [
        (until.as_str(), "{\"n\":1}\n{\"n\":2}\n"),
        ("--until-end --filter value:/n=2", "{\"n\":2}\n"),
        (
            "--until-end --filter value*=3 --group-id {} --no-commit",
            "{\"n\":3}\n",
        ),
    ] {
        let line = format!("subscribe {{}} --from earliest {options}");
        assert_eq!(topic.printed(&line).await, expected, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_positioned_before_its_start_and_listed_with_its_lag() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    topic.run("publish {} a b c").await;
    topic.take(json!({})).await;

    let reset = "group reset {}-new --topic {} --to 2";
    let refused = topic.command(reset).output().await.unwrap();
    assert!(errors(&refused).contains("--create"), "{refused:?}");
    topic.run(&format!("{reset} --create")).await;

    let listed: Value = topic.printed("group ls -o json").await.parse().unwrap();
    let name = &topic.name;
    for (group, kind, lag) in [(name, "queue", 3), (&format!("{name}-new"), "consumer", 1)] {
        let row = json!({"group_id": group, "kind": kind, "topics": [name], "lag": lag});
        let rows = listed["groups"].as_array().unwrap();
        assert!(rows.contains(&row), "{listed}");
    }
    let read = "subscribe {} --group-id {}-new --until-end";
    assert_eq!(topic.printed(read).await, "c\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_names_the_brokers_unless_a_command_does() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, json!({})).await;
    topic.write("token", "two\nlines");
    let url = cluster.url(2);
    topic
        .run(&format!("profile set good --brokers {url}"))
        .await;
    let broken = format!("profile set bad --brokers {url} --token-file token");
    topic.run(&broken).await;
    topic.run("profile use bad").await;

    for (line, has_variable, expected) in [
        ("topic ls", false, "must hold only the token"),
        ("topic ls", true, ""),
        ("topic ls --profile good", false, ""),
        ("topic ls --profile bad", true, "must hold only the token"),
        ("topic ls --profile other", false, "bad,good"),
    ] {
        let mut command = topic.command(line);
        if !has_variable {
            command.env_remove("PUBSUB_BROKERS");
        }
        let output = command.output().await.unwrap();
        assert_eq!(output.status.success(), expected.is_empty(), "{output:?}");
        assert!(errors(&output).contains(expected), "{output:?}");
    }

    let mut elsewhere = topic.command("topic ls");
    let output = elsewhere.env("PUBSUB_PROFILE", "bad").output().await;
    assert!(output.unwrap().status.success());

    topic.run("profile delete bad").await;
    let listed: Value = topic.printed("profile ls -o json").await.parse().unwrap();
    let expected = json!({"current": null, "profiles": {"good": {"brokers": url}}});
    assert_eq!(listed, expected);
}
