package cmdutil

import (
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// ReadAccessFiles reads the named access files, which declare users and their access for `unibusctl apply`, and merges
// them into one.
func ReadAccessFiles(a *App, names []string) (accessfile.File, error) {
	var parts []accessfile.File
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return accessfile.File{}, clierr.Usagef("the file %s is given twice", wording.Quote(name))
		}
		part, err := ReadAccessFile(a, name)
		if err != nil {
			return part, err
		}
		parts = append(parts, part)
	}

	return accessfile.Merge(parts...)
}

// ReadAccessFile reads and parses an access file (see ReadAccessFiles). The name "-" means stdin.
func ReadAccessFile(a *App, name string) (accessfile.File, error) {
	if name == "-" {
		return accessfile.ParseNamed("stdin", a.Stdin())
	}
	file, err := os.Open(name)
	if err != nil {
		return accessfile.File{}, bus.E(bus.Invalid, "%w", err)
	}
	defer file.Close() //nolint:errcheck // read only
	return accessfile.ParseNamed(name, file)
}
