//! Tests how files of different layouts and encodings are read.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::layout::NO_DELIMITER;
use super::lines::Lines;
use super::reader::{Format, Rows};
use super::{ROW_BYTES_MAX, Row};

fn rows_with(file: &[u8], format: Format) -> Result<Vec<Row>, String> {
    let mut rows = Rows::open(|| Ok(file), format)?;
    std::iter::from_fn(|| rows.next_row().transpose()).collect()
}

fn read_with(file: impl AsRef<[u8]>, format: Format) -> Value {
    let rows = rows_with(file.as_ref(), format).unwrap();
    rows.iter().map(|row| serde_json::from_slice::<Value>(&row.payload).unwrap()).collect()
}

fn read(file: impl AsRef<[u8]>) -> Value {
    read_with(file, Format::default())
}

#[test]
fn files_as_spreadsheets_save_them_give_the_same_payloads_as_a_clean_file() {
    let clean = "id,name,price\n007,Zoë 李,1.50\n8,Bo,\n";
    let expected = json!([{"id":"007","name":"Zoë 李","price":"1.50"}, {"id":"8","name":"Bo","price":""}]);
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let texts = [
        clean.to_owned(),
        clean.trim_end().to_owned(),
        clean.replace(',', ";"),
        clean.replace(',', "\t"),
        clean.replace(',', "|"),
        clean.replace(',', ", "),
        clean.replace('\n', "\r\n"),
        clean.replace('\n', "\r"),
        clean.replace('\n', ",\n"),
        clean.replace('\n', "\n,,\n\n"),
        clean.replace("name", " name\u{200b}"),
        clean.replace("\n8", "\n\u{feff}id,name,price\n8"),
        format!("\u{feff}{clean}"),
        format!("\n\n{clean}  \n"),
        format!("sep=;\r\n{}", clean.replace(',', ";")),
        format!("Price list\n{clean}"),
        format!("Price list,,\nMarch 2026,,\n,,\n{clean}"),
        format!("Prices, March\n{}", clean.replace(',', ";")),
        ",id,name,price\n,007,Zoë 李,1.50\n,8,Bo,\n".to_owned(),
        expected.as_array().unwrap().iter().map(|row| format!("{row}\r\n\n")).collect(),
    ];
    for text in texts {
        assert_eq!(read(&text), expected, "{text}");
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        let files: [Vec<u8>; 2] = [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)];
        assert_eq!(files.map(read), [expected.clone(), expected.clone()], "{text}");
    }
    let unmarked = Format { encoding: Some(encoding_rs::UTF_16LE), ..Format::default() };
    assert_eq!(read_with(utf16(clean, u16::to_le_bytes), unmarked), expected);
}

#[test]
fn values_stay_text_and_columns_keep_their_order() {
    let rows = rows_with(b"z;a\n1,5;\" =SUM(A1);\"\"x\"\"\ntrue\"\n2,5;5\" disk", Format::default()).unwrap();
    let first = br#"{"z":"1,5","a":" =SUM(A1);\"x\"\ntrue"}"#;
    let second = br#"{"z":"2,5","a":"5\" disk"}"#;
    assert_eq!(rows, [Row { line: 2, payload: first.into() }, Row { line: 4, payload: second.into() }]);
}

#[test]
fn json_line_is_the_payload_byte_for_byte() {
    let line = br#"{"n": 12345678901234567890123, "a":1.10}"#;
    assert_eq!(rows_with(line, Format::default()).unwrap(), [Row { line: 1, payload: line.into() }]);
}

#[test]
fn ambiguous_or_damaged_file_is_refused_with_the_cause() {
    let long = format!("a,b\n1,\"{}", "x\n".repeat(ROW_BYTES_MAX));
    for (file, expected) in [
        (&b""[..], "there is no header row"),
        (b"a,b\r\n\r\n1,2\r\n3\r\n", "line 4 has 1 of the 2 columns"),
        (b"a,b\r1,2\r3,4,5\r", "line 3 has \"5\" in column 3"),
        (b"a,,b\n1,2,3\n", "line 2 has \"2\" in column 2"),
        (b",country\nde,Germany\nfr,France\n", "--header-line 1 or --header-line 2"),
        (b"town;\r\nLyon;river\r\nNice;coast\r\n", "--header-line 1 or --header-line 2"),
        (b",country,\nde,Germany,\n", "--header-line 1 or --header-line 2"),
        (b",index,level_0\n0,a,b\n", "line 2 has \"0\" in column 1"),
        (b"id,price\n1,2,50\n", "col.names = NA"),
        (b"email,amt,name\n,sum,count\na@example.org,1,3\n", "both seem to name the columns"),
        (b",n,m\n,sum,max\nc,,\na,1,3\n", "both seem to name the columns"),
        (b"\"name\" \"at\"\n\"Ada\" 2026-01-02 03:04:05\n", "in column 3, which has no name"),
        (b"a,b,a\n1,2,3\n", "two columns are named \"a\""),
        (b"a,b\n1,\"x\n2,y\n", "line 2: value 2 begins with a quote"),
        (b"a,b\n1,\"x\n2,\"y\n3,z\n", "line 2: value 2 begins with a quote"),
        (b"a, b\n1, \"x\"\n", "line 2: a space precedes a quoted value"),
        (long.as_bytes(), "line 2: the row is longer than"),
        (b"a,b\n1,2\n3,M\xfcller\n", "line 3: the text is not UTF-8"),
        (b"a,b\n1,\0\n", "line 2: the text contains a zero byte"),
        (b"PK\x03\x04\x14\0", "save it as CSV"),
        (b"\x1f\x8b\x08\0", "an archive"),
        (b"a\0,\0b\0", "utf-16le"),
        (b"ada@example.org,Ada\nbo@example.org,Bo\n", "line 1 should name the columns"),
        (b"name\nLovelace, Ada\nHopper, Grace\n", "--delimiter none"),
        (b"Customers\n\nname\nAda\nBo\n", "--header-line 1 or --header-line 3"),
        (b"a,b;c\n1,2;3\n", "pass --delimiter"),
        (b"\"a,b\"\n\"1,2\"\n", "pass --json-lines, or --header-line"),
        (b"\"a,\"\"b\"\"\"\n\"1,2\"\n", "line 1 has only one column"),
        (b"[1,2]\n[3,4]\n", "pass --json-lines"),
        (b"# note, x\na,b\n1,2\n", "seems to be a comment"),
        (b"# export\nname\nAda\n", "line 1, \"# export\", seems to be a comment"),
        (b"name,weight\n,(kg)\nbox,2\n", "line 2 seems to give the units"),
        (b"name,weight\nbox,2\nTOTAL:,2\n\n", "line 3 seems to be a row of totals; pass --to-line 2"),
        (b"[{\"a\":1},{\"a\":2}]", "jq -c '.[]'"),
        (b"{\n  \"a\": 1\n}", "jq -c . FILE"),
        (b"{\"a\":1}\n\n{\"a\":x}", "line 3: not JSON"),
    ] {
        let error = rows_with(file, Format::default()).unwrap_err();
        assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
    }
}

#[test]
fn row_names_of_pandas_and_r_get_the_key_index() {
    for file in [",name\n1,Ada\n", "\"\",\"name\"\n\"1\",\"Ada\"\n", "\tname\n1\tAda\n"] {
        assert_eq!(read(file), json!([{"index":"1","name":"Ada"}]), "{file:?}");
    }
    assert_eq!(read(",a,b\nde,x,y\n"), json!([{"index":"de","a":"x","b":"y"}]));
    assert_eq!(read(",index,a\n0,7,x\n"), json!([{"level_0":"0","index":"7","a":"x"}]));
    assert_eq!(read(",,a\n0,de,x\n"), json!([{"level_0":"0","level_1":"de","a":"x"}]));
    let first_line = Format { header_line: Some(1), ..Format::default() };
    assert_eq!(read_with(",country\nde,Germany\n", first_line), json!([{"index":"de","country":"Germany"}]));
}

#[test]
fn tables_of_r_need_no_flags() {
    let expected = json!([{"index":"1","name":"A, B","n":"3"}, {"index":"2","name":"C","n":"NA"}]);
    let table = "\"name\"_\"n\"\n\"1\"_\"A, B\"_3\n\"2\"_\"C\"_NA\n";
    for delimiter in [" ", ",", ";", "\t"] {
        assert_eq!(read(table.replace('_', delimiter)), expected, "{delimiter:?}");
    }
    assert_eq!(read(table.replace('_', "\t").replace('"', "")), expected);
    assert_eq!(read("\"a\"\t\"b\"\n\"1\"\t\"x\"\t\n"), json!([{"index":"1","a":"x","b":""}]));
    assert_eq!(read("\"x\"\n\"1\" 5\n"), json!([{"index":"1","x":"5"}]));
    assert_eq!(read("\"a\" \"b\"\n\"Fiat 128\" 1 2\n"), json!([{"index":"Fiat 128","a":"1","b":"2"}]));
    assert_eq!(read("\"a\" \"b\"\n1 \"x y\"\n"), json!([{"a":"1","b":"x y"}]));
    assert_eq!(read("\"a\",\"b\"\n\"1\",\"2\",\n"), json!([{"a":"1","b":"2"}]));
}

#[test]
fn flags_decide_what_the_file_leaves_open() {
    let none = Format { delimiter: Some(NO_DELIMITER), ..Format::default() };
    assert_eq!(read_with("name\nLovelace, Ada\n", none), json!([{"name":"Lovelace, Ada"}]));
    let line = |line| Format { header_line: Some(line), ..Format::default() };
    assert_eq!(read_with("Sales,all\n2025,2026\n1,2\n", line(2)), json!([{"2025":"1","2026":"2"}]));
    let json_lines = Format { json_lines: true, ..Format::default() };
    assert_eq!(read_with("\"ada\"\n[1]\n", json_lines), json!(["ada", [1]]));
    let named = Format { is_named_table: true, ..Format::default() };
    assert_eq!(read_with("\"name\"\n\"Ada\"\n", named), json!([{"name":"Ada"}]));
    let western = Format { encoding: Some(encoding_rs::WINDOWS_1252), ..Format::default() };
    assert_eq!(read_with(b"name\nM\xfcller\n", western), json!([{"name":"Müller"}]));
}

#[test]
fn only_the_selected_lines_are_read() {
    let lines =
        |from, to| Format { lines: Lines { from_line: Some(from), to_line: Some(to) }, ..Format::default() };
    let table = "name,weight\n,(kg)\nbox,2\nTotal,2\nPrices may change\n";
    assert_eq!(read_with(table, lines(3, 3)), json!([{"name":"box","weight":"2"}]));
    assert_eq!(read_with(table, lines(2, 4)).as_array().unwrap().len(), 3);
    assert_eq!(read_with("{\n{\"a\":2}\n{\"a\":3}\n}", lines(2, 3)), json!([{"a":2}, {"a":3}]));
    // Only the last row can be a row of totals.
    assert_eq!(read("name\nTotal\nShell\n"), json!([{"name":"Total"}, {"name":"Shell"}]));
}

#[test]
#[ignore = "long"]
fn table_written_by_the_csv_crate_is_read_back_with_its_line_numbers() {
    const PIECES: [&str; 10] = ["a", "7", ",", ";", "\t", "\"", "\n", "\r\n", " ", "é李"];
    let mut random = StdRng::seed_from_u64(34);
    for _ in 0..200 {
        let delimiter = b",;\t"[random.random_range(0..3)];
        let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
        writer.write_record(["n", "a", "b"]).unwrap();
        let (mut expected, mut line) = (Vec::new(), 2);
        for n in 0..random.random_range(0..300) {
            let mut text = || -> String {
                (0..random.random_range(0..30)).map(|_| PIECES[random.random_range(0..10)]).collect()
            };
            let cells = [n.to_string(), text(), text()];
            writer.write_record(&cells).unwrap();
            let [n, a, b] = cells.each_ref().map(|cell| json!(cell));
            expected.push(Row { line, payload: format!(r#"{{"n":{n},"a":{a},"b":{b}}}"#).into() });
            line += 1 + cells.concat().matches('\n').count() as u64;
        }
        assert_eq!(rows_with(&writer.into_inner().unwrap(), Format::default()).unwrap(), expected);
    }
}
