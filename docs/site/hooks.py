"""MkDocs hooks that build the site from the Markdown files of the repository, as they are.

docs/X.md becomes X.html, README.md the index, docs/README.md contents.html, and other files keep their path. The build fails for a
link or anchor that leads nowhere, a page outside the navigation, and anything that a browser would load from another host.
"""

import json
import os
import re
import shutil
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from mkdocs.exceptions import PluginError

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["README.md", "NEWS.md", "CONTRIBUTING.md", "ARCHITECTURE.md", "deploy/*/README.md", "docs/**/*.md"]
DOCS = ROOT / "docs"
# The READMEs in deploy/ are built so that links to them work, but they aren't in the navigation.
UNLISTED: tuple[str, ...] = ("deploy/",)
# The search leaves out the pages for contributors, so that it finds the guides first.
UNSEARCHED: tuple[str, ...] = (*UNLISTED, "CONTRIBUTING.", "ARCHITECTURE.", "contributing/", "design/", "contents.")

CODE_BLOCK = re.compile(r"(^ *```.*?^ *```$)", re.M | re.S)
LINK = re.compile(r"\[([^\]]*)\]\(([^):#]+)(#[^)]*)?\)")
# A numbered step, with the indented paragraphs and code blocks that belong to it.
STEP = re.compile(r"^\d+\. .*\n(?:\n* {3}.*\n)*", re.M)
PICTURE = re.compile(r'\b(src|srcset)="([^":]+)"')


def site_path(file):
    """Returns where a file of the repository is in the site's source."""
    path = file.relative_to(ROOT)
    if path == Path("README.md"):
        return Path("index.md")
    if path == Path("docs/README.md"):
        return Path("contents.md")  # MkDocs would take a README.md for a second index
    if path.parts[0] == "docs":
        return path.relative_to("docs")
    return path if path.suffix == ".md" else Path(f"{path}.txt")  # a browser shows it, and does not download it


def indent_step(match: re.Match[str]) -> str:
    """Python-Markdown needs four spaces inside a step, and a blank line after one that has several paragraphs."""
    step = re.sub(r"^ {3}(?! *$)", "    ", match[0], flags=re.M)
    return f"{step}\n" if "\n\n" in step else step


def convert_page(page, source_dir):
    """Returns the text of a page with links that work in the site, and copies the other files that it links to."""

    def relocate(target):
        file = Path(os.path.normpath(page.parent / target))
        if file.is_dir() and (file / "README.md").exists():
            file /= "README.md"
        if file.is_dir():
            return None
        if not file.exists():
            raise PluginError(f"{page.relative_to(ROOT)} links to {target}, which does not exist")
        if file.suffix != ".md":
            write_file(source_dir / site_path(file), file.read_bytes())
        return os.path.relpath(site_path(file), site_path(page).parent)

    def convert_link(match):
        target = relocate(match[2])
        return f"[{match[1]}]({target}{match[3] or ''})" if target else match[1]

    def convert_prose(text):
        text = re.sub(r"^<!--.*-->\n", "", text, flags=re.M)
        text = re.sub(r"^ {2,3}- ", "    - ", text, flags=re.M)  # Python-Markdown needs four spaces for a nested list
        text = PICTURE.sub(lambda m: f'{m[1]}="{relocate(m[2])}"', LINK.sub(convert_link, text))
        # A repository browser needs \| for a pipe in a table's code, and Python-Markdown would show the backslash.
        return re.sub(r"`[^`\n]*`", lambda m: m[0].replace(r"\|", "|"), text)

    parts = CODE_BLOCK.split(STEP.sub(indent_step, page.read_text(encoding="utf-8")))
    return "".join(part if i % 2 else convert_prose(part) for i, part in enumerate(parts))


def write_file(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def on_pre_build(config):
    source_dir = Path(config["docs_dir"])
    for old in source_dir.iterdir():
        shutil.rmtree(old) if old.is_dir() else old.unlink()
    for pattern in PAGES:
        for page in sorted(ROOT.glob(pattern)):
            write_file(source_dir / site_path(page), convert_page(page, source_dir).encode())
    shutil.copy(Path(__file__).with_name("site.css"), source_dir)


def on_nav(nav, config, files):
    listed = {page.file.src_path for page in nav.pages}
    missing = [file.src_path for file in files.documentation_pages() if file.src_path not in listed and not file.src_path.startswith(UNLISTED)]
    if missing:
        raise PluginError(f"add to nav in docs/site/mkdocs.yml: {', '.join(missing)}")


def on_post_page(output, page, config):
    return re.sub(r'<script src="([./]*)assets/javascripts/bundle', r'<script src="\1search/offline.js"></script>\g<0>', output)


def write_offline_search(site, keywords):
    """A page from file:// may neither fetch the index nor start a worker from a file, so one script carries both."""
    index_file = site / "search/search_index.json"
    index = json.loads(index_file.read_text(encoding="utf-8"))
    index["docs"] = [entry for entry in index["docs"] if not entry["location"].startswith(UNSEARCHED)]
    entries = {entry["location"]: entry for entry in index["docs"]}
    for location, words in keywords.items():
        if location not in entries:
            raise PluginError(f"the keywords in docs/site/mkdocs.yml name {location}, which does not exist")
        entries[location]["tags"] = words
    (worker,) = (site / "assets/javascripts/workers").glob("search.*.min.js")
    script = (
        f"var __search = {{index: Promise.resolve({json.dumps(index, sort_keys=True)}),\n"
        f"worker: URL.createObjectURL(new Blob([{json.dumps(worker.read_text(encoding='utf-8'))}]))}};\n"
    )
    write_file(site / "search/offline.js", script.encode())
    index_file.unlink()


class PageLinks(HTMLParser):
    """The anchors of a page, the addresses that it links to, and those that it loads."""

    def __init__(self, file):
        super().__init__()
        self.anchors, self.links, self.resources = {""}, [], []
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src", "srcset"):
                (self.links if tag == "a" else self.resources).append(value)


def check_links(site):
    pages = {file: PageLinks(file) for file in sorted(site.rglob("*.html"))}
    problems = []
    for file, page in pages.items():
        for address in page.links + page.resources:
            url = urlsplit(address)
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            if url.netloc:
                is_broken = address in page.resources
            else:
                is_broken = not target.is_file() or target in pages and unquote(url.fragment) not in pages[target].anchors
            if is_broken:
                problems.append(f"{file.relative_to(site)}: {address}")
    if problems:
        raise PluginError("these addresses lead nowhere, or load from another host:\n" + "\n".join(problems))


def on_post_build(config):
    site = Path(config["site_dir"]).resolve()
    write_offline_search(site, config["extra"]["keywords"])
    # These need a known address, have the date of the build, or serve only other languages and debuggers.
    for unused in [site / "404.html", *site.glob("sitemap.xml*"), *site.rglob("*.map")]:
        unused.unlink()
    shutil.rmtree(site / "assets/javascripts/lunr")
    check_links(site)
