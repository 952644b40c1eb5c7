package cmdutil

import (
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// ReadAccessFiles reads the named access files, which declare users and their access for `unibusctl apply`, and merges
// them into one.
func ReadAccessFiles(a *App, names []string) (access.File, error) {
	var parts []access.File
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return access.File{}, clierr.Usagef("the file %s is given twice", wording.Quote(name))
		}
		part, err := ReadAccessFile(a, name)
		if err != nil {
			return part, err
		}
		parts = append(parts, part)
	}

	return access.Merge(parts...)
}

// ReadAccessFile reads and parses an access file (see ReadAccessFiles). The name "-" means stdin.
func ReadAccessFile(a *App, name string) (access.File, error) {
	if name == "-" {
		return access.ParseNamed("stdin", a.Stdin())
	}
	file, err := os.Open(name)
	if err != nil {
		return access.File{}, bus.E(bus.Invalid, "%w", err)
	}
	defer file.Close() //nolint:errcheck // read only
	return access.ParseNamed(name, file)
}
