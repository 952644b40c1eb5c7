package accessfile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// This file bounds the time and memory that parsing takes, because CI parses the files that pull requests propose.

const (
	// maxFileBytes is the maximum size of an access file, enough for several hundred thousand lines.
	maxFileBytes = 16 << 20
	// maxValues limits the mapping entries and list items of a file. A user with a grant takes between 3 and 15.
	maxValues = 800_000
	// maxNames limits the users, rooms, grants, members and the like, each of which takes more memory than a setting.
	maxNames = 200_000
	// maxTests limits the tests, each of which takes far more memory than its text.
	maxTests = 100_000
	// maxSettings is more than the number of settings that any entry has. The keys of a larger mapping count as names.
	maxSettings = 16
	// maxDepth limits how deeply mappings and lists are nested. The deepest setting is at level 8.
	maxDepth = 64
	// MaxKeyFileBytes limits a file of an issuer's keys, and the sum of those that one access file refers to. One has a few KiB.
	MaxKeyFileBytes = 1 << 20
	// maxKeyBytes limits a key, which errors and tests repeat. YAML allows 1,024 characters, but any number after a "?".
	maxKeyBytes = 4096
)

var (
	errTooManyValues = fmt.Errorf("the file has more than the limit of %d values", maxValues)
	errTooManyNames  = fmt.Errorf("the file has more than the limit of %d users, rooms, grants and other named entries", maxNames)
	errTooMuchText   = fmt.Errorf("the file's aliases expand it beyond the limit of %d MiB", maxFileBytes>>20)

	tagDirectivePattern = regexp.MustCompile(`%TAG[ \t]+!`)
)

const splitFileHint = "split the file, and pass all the parts to one apply command"

// limitError returns the error of Parse for a file that exceeds a limit.
func limitError(cause error) error {
	err := bus.E(bus.Invalid, "nothing was changed: %w", cause)
	if errors.Is(cause, errTooManyValues) || errors.Is(cause, errTooManyNames) || errors.Is(cause, errTooMuchText) {
		return err.WithHint(splitFileHint)
	}
	return err
}

// checkTextLimits rejects a text whose YAML tree could be too large. The YAML library builds the whole tree before
// anything can count it, so this counts the punctuation instead. Each mark adds at most two nodes, or one comment,
// anchor or tag.
func checkTextLimits(text []byte) error {
	// The library copies a directive's prefix into every node that uses it.
	if tagDirectivePattern.Match(text) {
		return errors.New("an access file can't have a %TAG directive")
	}

	marks := 0
	for i, c := range text {
		switch c {
		case ',', '?', '[', '{', '#', '&', '!':
			marks++
		case ':':
			if !endsWithFirstSetting(text[:i]) { // the brace has counted for that entry
				marks++
			}
		case '-':
			if startsListItem := i+1 == len(text) || text[i+1] <= ' ' || text[i+1] > '~'; startsListItem {
				marks++
			}
		}
	}
	if marks > maxValues {
		return errTooManyValues
	}
	return nil
}

// endsWithFirstSetting reports whether text ends with an opening brace and the name of a setting, as in "{allow".
func endsWithFirstSetting(text []byte) bool {
	beforeName := bytes.TrimRight(text, "abcdefghijklmnopqrstuvwxyz_ ")
	return bytes.HasSuffix(beforeName, []byte("{"))
}

// treeSize is the size of a YAML tree in which each alias counts as a copy of its anchor.
type treeSize struct{ values, names, bytes int }

// add counts the tree at n, and stops with an error at the first limit that it exceeds. After it has succeeded, other
// code can safely follow the tree's aliases. depth counts the nodes above n, and pathLength only the keys that lead to it.
func (s *treeSize) add(n *yaml.Node, depth, pathLength int) error {
	line := n.Line
	n = resolveAlias(n)

	count := len(n.Content)
	if n.Kind == yaml.MappingNode {
		count /= 2 // Content alternates keys and values

		// Names are the second and fourth keys of a path, as in accounts.ACCOUNT.users.USER.
		if pathLength == 1 || pathLength == 3 || count > maxSettings {
			s.names += count
		}
	}
	s.values += count
	s.bytes += len(n.Value)

	switch {
	case depth > maxDepth:
		return fmt.Errorf("line %d: values are nested deeper than the limit of %d levels, or an alias refers to a value that contains it",
			line, maxDepth)
	case s.values > maxValues:
		return fmt.Errorf("%w, counting those that aliases repeat", errTooManyValues)
	case s.names > maxNames:
		return errTooManyNames
	case s.bytes > maxFileBytes:
		return errTooMuchText
	}

	for i, child := range n.Content {
		childPathLength := pathLength
		if key := n.Content[i-i%2]; n.Kind == yaml.MappingNode && !isMergeKey(key) {
			if len(resolveAlias(key).Value) > maxKeyBytes {
				return fmt.Errorf("line %d: a name is longer than the limit of %d bytes", key.Line, maxKeyBytes)
			}
			childPathLength++
		}
		if err := s.add(child, depth+1, childPathLength); err != nil {
			return err
		}
	}
	return nil
}

// resolveAlias returns the node that n refers to, or n itself if it isn't an alias.
func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}
