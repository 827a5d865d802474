//! A minimal browser without scripts: it keeps cookies, follows redirects, and reads links and forms.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;

use regex_lite::Regex;
use url::form_urlencoded::Serializer;
use windlass_tests::http;

static LINK: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"href="(/[^"]*)"#).expect("a valid pattern"));
static CONTROL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(
        r"<input [^>]*>|<button[^>]*>|<textarea [^>]*>[^<]*|<select [^>]*>(<option[^>]*>[^<]*</option>)*",
    )
    .expect("a valid pattern")
});
static TAG: LazyLock<Regex> = LazyLock::new(|| Regex::new("<[^>]*>").expect("a valid pattern"));

fn unescaped(text: &str) -> String {
    let entities =
        [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">"), ("&#38;", "&"), ("&amp;", "&")];
    entities.into_iter().fold(text.to_owned(), |text, (entity, sign)| text.replace(entity, sign))
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    Some(unescaped(tag.split_once(&format!(" {name}=\""))?.1.split('"').next()?))
}

/// A form as it is sent by one of its buttons.
#[derive(Debug, Clone)]
pub(super) struct Form {
    pub(super) action: String,
    pub(super) fields: Vec<(String, String)>,
}

impl Form {
    pub(super) fn get(&self, name: &str) -> &str {
        self.fields.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Types a value into a field, if the form has it.
    pub(super) fn with(mut self, name: &str, value: &str) -> Form {
        self.fields.iter_mut().filter(|(key, _)| key == name).for_each(|(_, old)| value.clone_into(old));
        self
    }

    /// Returns the forms of all buttons within one `form` element.
    fn read(markup: &str) -> Vec<Form> {
        let (mut fields, mut buttons) = (Vec::new(), Vec::new());
        for control in CONTROL.find_iter(markup).map(|found| found.as_str()) {
            let option =
                || control.split("<option").skip(1).min_by_key(|option| !option.contains(" selected"));
            let tag = if control.starts_with("<select") { option().unwrap_or_default() } else { control };
            let content =
                || unescaped(tag.split(['>', '<']).nth(1 + usize::from(tag == control)).unwrap_or_default());
            let field = attribute(control, "name")
                .map(|name| (name, attribute(tag, "value").unwrap_or_else(content)));
            if control.starts_with("<button") {
                buttons.push(field);
            } else if !control.contains("type=\"checkbox\"") || control.contains(" checked") {
                fields.extend(field);
            }
        }
        let action = attribute(markup, "action").expect("a form has an action");
        let form =
            |button| Form { action: action.clone(), fields: fields.iter().cloned().chain(button).collect() };
        buttons.into_iter().map(form).collect()
    }
}

pub(super) struct Page {
    pub(super) status: u16,
    /// The URL after all redirects.
    pub(super) url: String,
    pub(super) html: String,
}

impl Page {
    pub(super) fn links(&self) -> Vec<String> {
        LINK.captures_iter(&self.html)
            .map(|found| unescaped(&found[1]).split('#').take(1).collect())
            .collect()
    }

    /// Returns the forms that post.
    pub(super) fn forms(&self) -> Vec<Form> {
        let elements = self.html.split("<form").skip(1).filter_map(|rest| rest.split("</form>").next());
        elements
            .filter(|form| attribute(form, "method").as_deref() == Some("post"))
            .flat_map(Form::read)
            .collect()
    }

    /// Returns the first form with this value in some field, or else the first with this field.
    #[track_caller]
    pub(super) fn form(&self, wanted: &str) -> Form {
        let has = |form: &Form| form.fields.iter().any(|(name, value)| value == wanted || name == wanted);
        self.forms().into_iter().find(has).unwrap_or_else(|| panic!("no form with {wanted}: {}", self.text()))
    }

    /// Returns the text of the page's main part.
    pub(super) fn text(&self) -> String {
        let main = self.html.split("<main").nth(1).and_then(|rest| rest.split("</main>").next());
        let text = TAG.replace_all(main.unwrap_or(&self.html), " ");
        unescaped(&Vec::from_iter(text.split_whitespace()).join(" "))
    }

    #[track_caller]
    pub(super) fn assert_says(&self, words: &str) -> &Page {
        assert!(self.text().contains(words), "{} lacks {words:?}: {}", self.url, self.text());
        self
    }
}

pub(super) struct Visitor {
    at: SocketAddr,
    pub(super) cookies: RefCell<BTreeMap<String, String>>,
}

impl Visitor {
    pub(super) fn new(at: SocketAddr) -> Visitor {
        Visitor { at, cookies: RefCell::default() }
    }

    /// Signs in at the dashboard with this base path, and returns the page that it opens.
    pub(super) fn sign_in(&self, base: &str, token: &str) -> Page {
        self.submit(&self.open(&format!("{base}/login")).form("token").with("token", token))
    }

    pub(super) fn open(&self, url: &str) -> Page {
        self.send("GET", url, &[], "")
    }

    pub(super) fn submit(&self, form: &Form) -> Page {
        let body = Serializer::new(String::new()).extend_pairs(&form.fields).finish();
        self.send("POST", &form.action, &[], &body)
    }

    /// Submits a form, and answers its question with yes.
    pub(super) fn confirm(&self, form: &Form) -> Page {
        self.submit(&self.submit(form).form("confirm"))
    }

    pub(super) fn send(&self, method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> Page {
        let cookies =
            Vec::from_iter(self.cookies.borrow().iter().map(|(name, value)| format!("{name}={value}")));
        let cookies = cookies.join("; ");
        let all = [headers, &[("Accept", "text/html"), ("Cookie", &cookies)]].concat();
        let answer = http::send(self.at, method, url, &all, body.as_bytes()).expect("the server answers");
        for (_, cookie) in answer.headers.iter().filter(|(name, _)| name == "set-cookie") {
            let (name, value) =
                cookie.split(';').next().and_then(|pair| pair.split_once('=')).expect("a cookie");
            self.cookies.borrow_mut().insert(name.to_owned(), value.to_owned());
        }
        self.cookies.borrow_mut().retain(|_, value| !value.is_empty());
        match answer.status {
            303 => self.send("GET", answer.header("location"), headers, ""),
            status => Page { status, url: url.to_owned(), html: answer.body },
        }
    }
}
