package lint

import (
	"errors"
	"fmt"

	"unibus.internal/bus"
)

// These bounds keep the time for a configuration linear. A file is parsed again with each file above it, and as often as it is included.
const (
	maxConfSize     = 8 << 20
	maxConfFiles    = 20_000
	maxIncludeDepth = 16
)

var errTooLarge = fmt.Errorf("a configuration may have at most %d MiB, counting all included files", maxConfSize>>20)

// ReadLimited reads a file, unless it is too large to be a part of a configuration.
func ReadLimited(path string) ([]byte, error) {
	data, err := bus.ReadFile(path, maxConfSize)
	if errors.Is(err, bus.ErrFileTooLarge) {
		return nil, fmt.Errorf("%s: %w", path, errTooLarge)
	}
	return data, err
}

// readPart reads one more file of the configuration.
func (c *confFile) readPart(path string) ([]byte, error) {
	data, err := ReadLimited(path)
	if c.size += len(data); c.size > maxConfSize {
		return nil, errTooLarge
	}
	return data, err
}
