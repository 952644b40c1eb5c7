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

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

const (
	ignoreFile = ".gitignore"
	ignoreAll  = "/*"

	allowListHeader = "# Git takes only the files that are named here, so that it gets no secret.\n# To share another one, add a line such as !/notes.md"
	denyListHeader  = "# The keys of unibus stay out of Git."
)

// allowList is the .gitignore for a directory that unibus sets up: it ignores everything except these files. Protect
// adds the inventory.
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

// tempFilePatterns are the patterns for the other files that unibus creates in a cluster directory.
var tempFilePatterns = []string{"*.before-fetch*", ".unfinished-*"}

var patternEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, ` `, `\ `)

// Secrets lists the paths of a command's secrets, which needn't be in the cluster directory. Some paths may be empty.
type Secrets struct {
	Made  []string // created by unibus
	Given []string // supplied by the operator
}

// Protect keeps a cluster's secrets out of Git, by adding patterns to the .gitignore next to the inventory file
// (nodes.env). It creates the directory if necessary. secrets.Made are the paths of the secrets that unibus creates,
// and secrets.Given are those that the operator supplied.
//
// The .gitignore takes one of two forms. A directory with only unibus's files gets an allow list, which ignores
// everything except the files that a team shares. Any other gets a deny list, which ignores only the secrets and
// temporary files that unibus creates.
func Protect(inventory string, secrets Secrets) error {
	dir := filepath.Dir(inventory)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("cannot create the cluster directory: %w", err)
	}

	file := filepath.Join(dir, ignoreFile)
	text, err := userfile.ReadFile(file, userfile.MaxFileSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot set up the .gitignore that keeps the keys out of Git: %w", err)
	}
	lines := strings.Split(string(userfile.NormalizeText(text)), "\n")

	// Choose the patterns, and the comment line to put above them. Start with the deny list.
	sharedFiles := []string{inventory, inventory + applied.SeenSuffix, inventory + nodeconf.FormedSuffix} // the inventory, and its records of the nodes' state
	header := denyListHeader
	patterns := append(ignorePatterns(dir, "/", secrets.Made), tempFilePatterns...)
	switch {
	case bytes.Contains(userfile.NormalizeText(text), []byte(allowListHeader)) && slices.Contains(lines, ignoreAll):
		// The file is an allow list already, written for another inventory in this directory. Just allow this
		// inventory's files too.
		header = "# Another inventory."
		patterns = ignorePatterns(dir, "!/", sharedFiles)
	case containsOnly(dir, slices.Concat(sharedFiles, secrets.Made, secrets.Given)):
		// The directory has nothing else in it, so start an allow list.
		header = allowListHeader
		patterns = slices.Concat(allowList, ignorePatterns(dir, "!/", sharedFiles))
	}

	// Leave out the patterns that the file already has.
	patterns = slices.DeleteFunc(patterns, func(pattern string) bool { return slices.Contains(lines, pattern) })
	if len(patterns) == 0 {
		return nil
	}

	// Append the missing patterns under their header.
	if len(text) > 0 {
		text = append(text, '\n')
	}
	return localfile.Replace(file, fmt.Appendf(text, "%s\n%s\n", header, strings.Join(patterns, "\n")),
		0o644)
}

// containsOnly reports whether dir contains nothing but the given paths and a few well-known files, so that allowList
// wouldn't hide any of the operator's own files.
func containsOnly(dir string, paths []string) bool {
	known := append(namesInside(dir, paths), ".git", ".DS_Store", "README.md", "access.yaml", "nats.conf")
	entries, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !slices.Contains(known, e.Name()) })
}

// ignorePatterns returns a .gitignore pattern for each of paths that is inside dir. prefix is "/" to ignore them, or
// "!/" to allow them.
func ignorePatterns(dir, prefix string, paths []string) (patterns []string) {
	for _, name := range namesInside(dir, paths) {
		patterns = append(patterns, prefix+patternEscaper.Replace(name))
	}
	return patterns
}

// namesInside returns the paths that are inside dir, made relative to dir. It skips empty paths.
func namesInside(dir string, paths []string) (names []string) {
	dir, _ = filepath.Abs(dir) // if this fails, Rel fails too
	for _, path := range paths {
		absolute, _ := filepath.Abs(path)
		if name, err := filepath.Rel(dir, absolute); path != "" && err == nil && filepath.IsLocal(name) && name != "." {
			names = append(names, filepath.ToSlash(name))
		}
	}
	return names
}
