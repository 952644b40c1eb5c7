package main

import (
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"
)

var navigationPattern = regexp.MustCompile(`(?m)^(?:  - (.*):|      - (\S+\.md))$`)

// renderContents lists the sections and pages of the site's navigation, without nested sections.
func renderContents(tree fs.FS) (string, error) {
	config, err := fs.ReadFile(tree, "docs/site/mkdocs.yml")
	if err != nil {
		return "", err
	}
	_, navigation, _ := strings.Cut(string(config), "\nnav:\n")
	var contents strings.Builder
	for _, m := range navigationPattern.FindAllStringSubmatch(navigation, -1) {
		section, file := m[1], m[2]
		if section != "" {
			fmt.Fprintf(&contents, "\n## %s\n\n", section)
			continue
		}
		if path.Dir(file) == "." { // the site takes these pages from the repository's root
			file = "../" + file
		}
		page, err := fs.ReadFile(tree, path.Join("docs", file))
		if err != nil {
			return "", err
		}
		title, _, _ := strings.Cut(strings.TrimPrefix(string(page), "# "), "\n")
		fmt.Fprintf(&contents, "- [%s](%s)\n", title, file)
	}
	return contents.String(), nil
}
