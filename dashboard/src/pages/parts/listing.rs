//! Provides the search field, the sorting and the pages that the lists of queues, workers and schedules
//! share.

use crate::layout::PageLayout;
use crate::problem::Problem;
use crate::ui::{Html, esc};

/// The number of rows on a page.
const PAGE_ROWS: usize = 100;

/// The parameters `search`, `sort` and `page` of a list.
pub(crate) struct Listing {
    pub(crate) search: String,
    lowercase_search: String,
    pub(crate) sort: &'static str,
    /// The number of the page, starting at 1.
    page: usize,
    /// The number of rows that match the search.
    pub(crate) total: usize,
}

impl Listing {
    /// Reads the parameters from the page's URL. The first of `sorts` is the default.
    pub(in crate::pages) fn of(shell: &PageLayout, sorts: &[&'static str]) -> Result<Listing, Problem> {
        let search = shell.parameter("search").unwrap_or_default();
        let asked = shell.parameter("sort");
        let sort = sorts.iter().copied().find(|sort| asked.as_ref().is_none_or(|asked| asked == sort));
        let sort =
            sort.ok_or_else(|| Problem::invalid(format!("sort must be one of: {}", sorts.join(", "))))?;
        let page = shell.parameter("page").map_or(Some(1), |page| page.parse().ok().filter(|page| *page > 0));
        let page = page.ok_or_else(|| Problem::invalid("page must be a whole number of at least 1"))?;
        Ok(Listing { lowercase_search: search.to_lowercase(), search, sort, page, total: 0 })
    }

    /// Whether each word of the search text is in one of a row's texts, ignoring case.
    pub(in crate::pages) fn matches<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.search.is_empty() || {
            let all = Vec::from_iter(texts).join(" ").to_lowercase();
            self.lowercase_search.split_whitespace().all(|word| all.contains(word))
        }
    }

    /// Returns the rows of the selected page, or of the last page if the list has become shorter.
    pub(in crate::pages) fn page_of<T>(&mut self, rows: Vec<T>) -> Vec<T> {
        self.total = rows.len();
        self.page = self.page.min(self.pages());
        rows.into_iter().skip((self.page - 1) * PAGE_ROWS).take(PAGE_ROWS).collect()
    }

    fn pages(&self) -> usize {
        self.total.div_ceil(PAGE_ROWS).max(1)
    }

    /// Renders a column heading that sorts the list. Names and times ascend, and numbers descend.
    pub(crate) fn heading(&self, shell: &PageLayout, sort: &str, key: &str, class: &str) -> Html {
        let order = match (self.sort == sort, class.contains("num")) {
            (false, _) => "",
            (true, true) => " aria-sort=\"descending\"",
            (true, false) => " aria-sort=\"ascending\"",
        };
        let href = esc(&shell.here_with("sort", sort));
        Html(format!(
            "<th scope=\"col\" class=\"{class}\"{order}><a href=\"{href}\">{}</a></th>",
            shell.lang.t(key)
        ))
    }

    /// Renders the links to the adjacent pages, if there are any.
    pub(crate) fn pager(&self, shell: &PageLayout) -> Html {
        if self.pages() == 1 {
            return Html(String::new());
        }
        let link = |page: usize, rel: &str, key: &str| {
            if !(1..=self.pages()).contains(&page) {
                return "<span></span>".to_owned();
            }
            let href = esc(&shell.here_with("page", &page.to_string()));
            format!("<a class=\"button small\" href=\"{href}\" rel=\"{rel}\">{}</a>", shell.lang.t(key))
        };
        let place = shell
            .lang
            .fill("list.page", &[("n", &self.page.to_string()), ("total", &self.pages().to_string())]);
        let (previous, next) =
            (link(self.page - 1, "prev", "list.previous"), link(self.page + 1, "next", "jobs.next"));
        Html(format!("<div class=\"pager\">{previous}<span class=\"dim\">{place}</span>{next}</div>"))
    }
}
