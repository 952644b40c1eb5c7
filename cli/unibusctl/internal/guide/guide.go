// Package guide renders the manual's Markdown pages as terminal text for "unibusctl help TOPIC". It supports only the
// Markdown features that those pages use, and doesn't depend on the command definitions.
package guide

import (
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Page is one page of the manual.
type Page struct {
	Name  string // the name on the command line, such as certificates-and-keys
	Title string
	text  string
}

// Pages reads every file in a tree of Markdown pages, and returns the pages sorted by name. A page's first line is its
// title.
func Pages(tree fs.FS) (pages []Page, err error) {
	err = fs.WalkDir(tree, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(tree, file)
		title, body, _ := strings.Cut(string(text), "\n")
		pages = append(pages, Page{
			strings.TrimSuffix(path.Base(file), ".md"),
			strings.TrimPrefix(title, "# "), body,
		})
		return err
	})

	slices.SortFunc(pages, func(a, b Page) int { return strings.Compare(a.Name, b.Name) })
	return pages, err
}

// Find returns the page with exactly this name, or else the only page whose name contains it. ok is false if there is
// no match, or if name is ambiguous.
func Find(pages []Page, name string) (found Page, ok bool) {
	for _, p := range pages {
		switch {
		case p.Name == name:
			return p, true
		case strings.Contains(p.Name, name):
			ok = found.Name == "" // true for the first partial match, and false from the second on
			found = p
		}
	}
	return found, ok
}
