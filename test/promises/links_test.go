package promises

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The baseline's alerts and units stay in use after an upgrade, so their links to the manual must keep working.
func TestLinksOfAlertsAndUnits(t *testing.T) {
	t.Parallel()
	targets, checked := today.linkTargets(t), 0
	err := fs.WalkDir(os.DirFS(baseline.tree(t)), "deploy", func(path string, d fs.DirEntry, err error) error {
		// released-links.txt has the links of still older alerts.
		if err != nil || d.IsDir() || strings.HasSuffix(path, ".md") || d.Name() == "released-links.txt" {
			return err
		}
		for _, link := range manualLinkPattern.FindAllString(baseline.readFile(t, path), -1) {
			checked++
			if !targets.promised[link] {
				t.Errorf("%s links to %s, which is gone", path, link)
			}
		}
		return nil
	})
	if err != nil || checked < 10 {
		t.Errorf("%d links were checked: %v", checked, err)
	}
}

var (
	manualLinkPattern = regexp.MustCompile(`\bdocs/[\w/-]+\.md(#[\w-]+)?`)
	keptAnchorPattern = regexp.MustCompile(`^<a id="(.*)"></a>`)
	// A repository browser leaves these characters of a heading out of its anchor.
	notInAnchorPattern = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// linkTargets returns the README and each page of the manual, and each of their anchors.
func (r release) linkTargets(t *testing.T) facts {
	t.Helper()
	pages := []string{"README.md"}
	err := fs.WalkDir(os.DirFS(r.tree(t)), "docs", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	targets := newFacts()
	for _, page := range pages {
		targets.promise("%s", page)
		for _, anchor := range findAnchors(r.readFile(t, page)) {
			targets.promise("%s#%s", page, anchor)
		}
	}
	return targets
}

func findAnchors(page string) (anchors []string) {
	isCode := false
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "```") {
			isCode = !isCode
		}
		if kept := keptAnchorPattern.FindStringSubmatch(line); kept != nil {
			anchors = append(anchors, kept[1])
		}
		if strings.HasPrefix(line, "#") && !isCode {
			heading := strings.ToLower(strings.TrimSpace(strings.TrimLeft(line, "#")))
			anchors = append(anchors, strings.ReplaceAll(notInAnchorPattern.ReplaceAllString(heading, ""), " ", "-"))
		}
	}
	return anchors
}
