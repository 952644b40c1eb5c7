package lint

import (
	"errors"
	"fmt"

	"unibus.internal/bus/wire/userfile"
)

// These limits keep the parsing time linear in the configuration's size. A file is parsed again for each file that
// includes it, directly or indirectly, and each time it is included.
const (
	maxConfSize     = 8 << 20
	maxConfFiles    = 20_000
	maxIncludeDepth = 16
)

var errTooLarge = fmt.Errorf("a configuration may have at most %d MiB, counting all included files", maxConfSize>>20)

// ReadLimited reads a file, unless it is too large to be a part of a configuration.
func ReadLimited(path string) ([]byte, error) {
	data, err := userfile.ReadFile(path, maxConfSize)
	if errors.Is(err, userfile.ErrFileTooLarge) {
		return nil, fmt.Errorf("%s: %w", path, errTooLarge)
	}
	return data, err
}

// readWithinTotalLimit reads one file of the configuration. It returns errTooLarge once all files together exceed
// maxConfSize.
func (c *confFile) readWithinTotalLimit(path string) ([]byte, error) {
	data, err := ReadLimited(path)
	c.size += len(data)
	if c.size > maxConfSize {
		return nil, errTooLarge
	}
	return data, err
}
