// Package gitguard helps operators avoid committing secrets to Git. It writes a .gitignore for the cluster directory,
// which holds a cluster's configuration and keys. It also finds secret files elsewhere that Git doesn't ignore.
package gitguard

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	ignoreFile = ".gitignore"
	ignoreAll  = "/*"

	allowHeader = "# Git takes only the files that are named here, so that it gets no secret.\n# To share another one, add a line such as !/notes.md"
	denyHeader  = "# The keys of unibus stay out of Git."
)

// allowList is the .gitignore of a directory that unibus sets up, without the inventory.
var allowList = []string{
	ignoreAll,
	"!/.gitignore",
	"!/README.md",
	"!/access.yaml",
	"!/monitoring/",
	"/monitoring/*",
	"!/monitoring/grafana/",
	"!/monitoring/prometheus.yml",
	"!/monitoring/unibus-ca.crt",
	"!/monitoring/unibus.*.json",
	"!/monitoring/unibus.*.yml",
	"!/nats.conf",
}

// leftovers are the patterns of the other files that unibus makes in a cluster directory.
var leftovers = []string{"*.before-fetch*", ".unfinished-*"}

var patternEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, ` `, `\ `)

// Secrets has the paths of a command's secrets, wherever they are. Some may be empty.
type Secrets struct {
	Made  []string // by unibus
	Given []string // by the operator
}

// Protect creates the directory of an inventory if necessary, and completes its .gitignore. If the directory has nothing else, Git
// is to take only what a team shares. Otherwise it is to ignore only what unibus makes.
func Protect(inventory string, secrets Secrets) error {
	dir := filepath.Dir(inventory)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("cannot create the cluster directory: %w", err)
	}
	file := filepath.Join(dir, ignoreFile)
	text, err := bus.ReadFile(file, bus.MaxFileSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot set up the .gitignore that keeps the keys out of Git: %w", err)
	}
	lines := strings.Split(string(bus.NormalizeText(text)), "\n")
	shared := []string{inventory, inventory + ".seen"}
	header := denyHeader
	wanted := append(patternsOf(dir, "/", secrets.Made), leftovers...)
	switch {
	case bytes.Contains(bus.NormalizeText(text), []byte(allowHeader)) && slices.Contains(lines, ignoreAll):
		header = "# Another inventory."
		wanted = patternsOf(dir, "!/", shared)
	case hasOnly(dir, slices.Concat(shared, secrets.Made, secrets.Given)):
		header = allowHeader
		wanted = slices.Concat(allowList, patternsOf(dir, "!/", shared))
	}
	wanted = slices.DeleteFunc(wanted, func(pattern string) bool { return slices.Contains(lines, pattern) })
	if len(wanted) == 0 {
		return nil
	}
	if len(text) > 0 {
		text = append(text, '\n')
	}
	return term.WriteFile(file, fmt.Appendf(text, "%s\n%s\n", header, strings.Join(wanted, "\n")), 0o644, true)
}

// hasOnly reports whether the allowList would hide nothing in dir but these paths.
func hasOnly(dir string, paths []string) bool {
	known := append(namesInside(dir, paths), ".git", ".DS_Store", "README.md", "access.yaml", "nats.conf")
	entries, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !slices.Contains(known, e.Name()) })
}

func patternsOf(dir, prefix string, paths []string) (patterns []string) {
	for _, name := range namesInside(dir, paths) {
		patterns = append(patterns, prefix+patternEscaper.Replace(name))
	}
	return patterns
}

// namesInside returns those of the paths that are inside dir, relative to it.
func namesInside(dir string, paths []string) (names []string) {
	dir, _ = filepath.Abs(dir) // after a failure, Rel fails too
	for _, path := range paths {
		absolute, _ := filepath.Abs(path)
		if name, err := filepath.Rel(dir, absolute); path != "" && err == nil && filepath.IsLocal(name) && name != "." {
			names = append(names, filepath.ToSlash(name))
		}
	}
	return names
}
