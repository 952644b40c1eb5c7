package lint

import (
	"errors"
	"fmt"

	"unibus.internal/bus/wire/userfile"
)

// These limits bound the time and memory that parsing takes. A file counts again each time it is included.
const (
	maxConfSize     = 8 << 20
	maxConfFiles    = 20_000
	maxIncludeDepth = 16
	maxConfTokens   = 600_000 // enough for 50,000 users with their keys and permissions
	maxConfDepth    = 64
	maxTokenSize    = 1 << 20 // of one key or value
	maxVariables    = 100_000 // enough for a password variable for each user

	// maxFindings limits the findings of one check, which are compared with each other.
	maxFindings = 1000
)

var (
	errTooLarge         = fmt.Errorf("a configuration may have at most %d MiB, counting all included files", maxConfSize>>20)
	errTooManyTokens    = fmt.Errorf("a configuration may have at most %d keys, values, brackets and comments", maxConfTokens)
	errTooDeep          = fmt.Errorf("blocks and lists may be nested at most %d deep", maxConfDepth)
	errIncludesTooDeep  = fmt.Errorf("includes may be nested at most %d deep", maxIncludeDepth)
	errTooManyVariables = fmt.Errorf("a configuration may use at most %d different variables", maxVariables)
	errTokenTooLong     = fmt.Errorf("a key or value may have at most %d MiB", maxTokenSize>>20)
	errTooManyFiles     = fmt.Errorf("a configuration may have at most %d files, counting each include", maxConfFiles)
	errExpandsTooFar    = fmt.Errorf("with its variables expanded, a configuration may have at most %d values and %d MiB",
		maxConfTokens, maxExpandedSize>>20)
)

// maxExpandedSize is larger than maxConfSize, because many users can share one variable's permissions.
const maxExpandedSize = 4 * maxConfSize

func limitError(pos confPos, limit error) error {
	return &confError{pos: pos, problem: limit.Error(), fix: "check that this is the right file"}
}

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

// expansion is the size of a parsed configuration, with each variable replaced by its value. The parser shares that
// value between all references, so a few lines can stand for more than any reader could visit.
type expansion struct{ values, bytes int }

// measure adds a value from nats-server's parser to e. It stops with an error at the first limit that is exceeded.
func (e *expansion) measure(parsed any, depth int) error {
	if token, ok := parsed.(confToken); ok {
		parsed = token.Value()
	}
	if text, ok := parsed.(string); ok {
		e.bytes += len(text)
	}
	e.values++
	switch {
	case depth > maxConfDepth:
		return errTooDeep
	case e.values > maxConfTokens, e.bytes > maxExpandedSize:
		return errExpandsTooFar
	}

	switch children := parsed.(type) {
	case map[string]any:
		for key, child := range children {
			e.bytes += len(key)
			if err := e.measure(child, depth+1); err != nil {
				return err
			}
		}
	case []any:
		for _, child := range children {
			if err := e.measure(child, depth+1); err != nil {
				return err
			}
		}
	}
	return nil
}
