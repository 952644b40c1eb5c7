// Package guide renders pages of the manual for a terminal. It supports only the Markdown that those pages use, and
// knows nothing about commands.
package guide

import (
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Page is a guide.
type Page struct {
	Name  string // the name on the command line, such as certificates-and-keys
	Title string
	text  string

	formerNames []string
}

// IsNamed reports whether the page has this name, or once had it.
func (p Page) IsNamed(name string) bool {
	return p.Name == name || slices.Contains(p.formerNames, name)
}

// Pages returns the guides in a tree of Markdown files, by name. moved maps the former paths of pages to their present ones.
func Pages(in fs.FS, moved map[string]string) (pages []Page, err error) {
	formerNames := map[string][]string{}
	for former, present := range moved {
		formerNames[present] = append(formerNames[present], pageName(former))
	}
	err = fs.WalkDir(in, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || moved[file] != "" {
			return err
		}
		text, err := fs.ReadFile(in, file)
		title, rest, _ := strings.Cut(string(text), "\n")
		pages = append(pages, Page{pageName(file), strings.TrimPrefix(title, "# "), rest, formerNames[file]})
		return err
	})
	slices.SortFunc(pages, func(a, b Page) int { return strings.Compare(a.Name, b.Name) })
	return pages, err
}

// pageName returns the name of a file, unless a page of another directory has that too.
func pageName(file string) string {
	if file == "operate/accounts.md" {
		return "declare-accounts"
	}
	return strings.TrimSuffix(path.Base(file), ".md")
}

// Find returns the page with a name, or the only one whose name contains it.
func Find(pages []Page, name string) (found Page, ok bool) {
	containsName := func(s string) bool { return strings.Contains(s, name) }
	for _, p := range pages {
		switch {
		case p.IsNamed(name):
			return p, true
		case containsName(p.Name) || slices.ContainsFunc(p.formerNames, containsName):
			ok = found.Name == "" // a second match makes the name ambiguous
			found = p
		}
	}
	return found, ok
}
