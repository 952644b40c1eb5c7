// Package controls checks that the tests notice when a safeguard is removed. Each negative control builds unibus without one
// safeguard and specifies a test that must then fail. The edits are made to copies of the source files and applied with "go
// build -overlay", so the product needs no test hooks.
package controls

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Edit replaces a text that occurs exactly once in a file.
type Edit struct {
	File     string // from the root of the repository
	Old, New string
}

// before inserts a text before another one.
func before(file, old, insert string) Edit { return Edit{file, old, insert + "\n" + old} }

// Apply returns the files below root that edits change, by their paths, with their new
// content. It refuses an edit whose old text does not occur exactly once, and two edits
// of the same text.
func Apply(root string, edits []Edit) (map[string]string, error) {
	type place struct {
		Edit
		at int
	}
	files := map[string]string{}
	places := map[string][]place{}
	for i, e := range edits {
		if slices.Contains(edits[:i], e) {
			continue
		}
		path := filepath.Join(root, filepath.FromSlash(e.File))
		if _, read := files[path]; !read {
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			files[path] = string(text)
		}
		if n := strings.Count(files[path], e.Old); n != 1 {
			return nil, fmt.Errorf("%s has %d times, not once: %q", e.File, n, e.Old)
		}
		places[path] = append(places[path], place{e, strings.Index(files[path], e.Old)})
	}
	for path, text := range files {
		in := places[path]
		slices.SortFunc(in, func(a, b place) int { return cmp.Compare(a.at, b.at) })
		var out strings.Builder
		end := 0
		for i, p := range in {
			if p.at < end {
				return nil, fmt.Errorf("%s: two edits change the same text: %q and %q", p.File, in[i-1].Old, p.Old)
			}
			out.WriteString(text[end:p.at] + p.New)
			end = p.at + len(p.Old)
		}
		files[path] = out.String() + text[end:]
	}
	return files, nil
}

// Overlay writes the files below root as edits change them into dir. It returns the path
// that go build -overlay needs, which is empty without edits.
func Overlay(root, dir string, edits []Edit) (string, error) {
	if len(edits) == 0 {
		return "", nil
	}
	files, err := Apply(root, edits)
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, text := range files {
		replace[path] = filepath.Join(dir, strconv.Itoa(len(replace))+filepath.Ext(path))
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, list, 0o600)
}
