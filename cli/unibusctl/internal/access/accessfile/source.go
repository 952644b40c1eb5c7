package accessfile

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// This file says where in an access file a mistake is.

// source is the document from which a File was read.
type source struct {
	name    string
	text    []byte
	root    *yaml.Node // see tree
	invites int        // how many the document lists

	merged []*source // the files that Merge has added, in order

	// lineOffset is added to the lines of a merged file's tests, so that each line number identifies one file.
	lineOffset int
}

// tree returns the document's YAML tree. It parses the text again at the first call, because the tree takes far more
// memory than the File, and a valid file never needs it.
func (s *source) tree() *yaml.Node {
	if s.root == nil {
		s.root = new(yaml.Node)
		_ = yaml.Unmarshal(s.text, s.root) // Parse has accepted the text
	}
	return s.root
}

// NothingChanged begins the message of an error that is found before any step has run.
const NothingChanged = "nothing was changed: "

// ErrFileProblem marks a plan that has failed because of what the file says. Its text begins the message.
var ErrFileProblem = errors.New(NothingChanged)

// linePattern matches the line number with which each mistake in an error of Parse begins.
var linePattern = regexp.MustCompile(`(^|; )(?:yaml: )?line (\d+):`)

// ParseNamed is like Parse, for the file at the path name. It also reads the key files that the access file refers to.
// Its errors, and those of MakePlan about the result, point to NAME:LINE, as editors expect.
func ParseNamed(name string, r io.Reader) (File, error) {
	origin := &source{name: name}
	f, err := parse(r, origin)
	parseErr, isParseErr := errors.AsType[*bus.Error](err)

	// If parsing succeeded, or failed with an error other than a bus.Error, there are no line numbers to rewrite.
	if !isParseErr {
		f.source = origin
		origin.invites = len(f.Invites)
		if err != nil {
			return f, err
		}
		return f, f.readKeyFiles(filepath.Dir(name))
	}

	// Rewrite each "line N:" as "NAME:N:". A $ in the name must be escaped in the replacement. The message's standard
	// prefix (NothingChanged) is removed first, and put back afterwards.
	text := strings.TrimPrefix(parseErr.Error(), NothingChanged)
	text = linePattern.ReplaceAllString(text, "${1}"+strings.ReplaceAll(name, "$", "$$")+":${2}:")
	if !strings.HasPrefix(text, name+":") {
		text = name + ": " + text
	}

	withName := bus.E(parseErr.Code, "%s%s", NothingChanged, text)
	withName.Hint = parseErr.Hint
	return f, withName
}

// locate returns the position "NAME:LINE: " of the file entry at path, a list of keys and indexes. If the file has no
// such entry, it uses the closest parent. It returns "" for an empty path, and if s is nil.
func (s *source) locate(path []any) string {
	if s == nil || len(path) == 0 {
		return ""
	}

	files := slices.Concat([]*source{s}, s.merged)
	if len(path) > 1 && path[0] == "invites" {
		files, path = narrowToInvite(files, path)
	}

	// Use the first file that has the most of path.
	position, bestDepth := "", -1
	for _, file := range files {
		if line, depth := file.follow(path); depth > bestDepth {
			position = fmt.Sprintf("%s:%d: ", file.name, line)
			bestDepth = depth
		}
		if bestDepth == len(path) {
			break
		}
	}
	return position
}

// narrowToInvite translates a path into the merged list of invites. It returns the one file that has the invite, and the
// path within that file.
func narrowToInvite(files []*source, path []any) ([]*source, []any) {
	index, isIndex := path[1].(int)
	for _, file := range files {
		if isIndex && index < file.invites {
			return []*source{file}, slices.Concat([]any{path[0], index}, path[2:])
		}
		index -= file.invites
	}
	return files, path
}

// follow returns how many of the keys in path this one document has, and the line of the last of them.
func (s *source) follow(path []any) (line, depth int) {
	node := s.tree().Content[0] // the top-level mapping of the YAML document
	line = node.Line
	for _, key := range path {
		name, value := findChild(node, fmt.Sprint(key))
		if name == nil {
			break
		}
		line = name.Line
		node = value
		depth++
	}
	return line, depth
}

// atLine returns the position "NAME:LINE: " for the Line of a test, in terms of the file that the test came from. It
// returns "" if s is nil.
func (s *source) atLine(line int) string {
	if s == nil {
		return ""
	}

	file := s
	for _, part := range s.merged {
		if part.lineOffset < line {
			file = part
		}
	}
	return fmt.Sprintf("%s:%d: ", file.name, line-file.lineOffset)
}

// findChild returns the key and value nodes of the entry with the given key in a mapping. In a list, key is an index,
// and it returns the item as both. It returns nils if there is no such entry.
func findChild(n *yaml.Node, key string) (name, value *yaml.Node) {
	if n.Kind == yaml.MappingNode {
		for pair := range slices.Chunk(n.Content, 2) {
			if pair[0].Value == key {
				return pair[0], pair[1]
			}
		}
	} else if i, err := strconv.Atoi(key); err == nil && i >= 0 && i < len(n.Content) {
		return n.Content[i], n.Content[i]
	}
	return nil, nil
}

// Locate returns the position of the entry at path, such as "access.yaml:12: ", as the start of a message.
func (f File) Locate(path []any) string { return f.source.locate(path) }

// AtLine returns the position of a line of the merged files, as the start of a message.
func (f File) AtLine(line int) string { return f.source.atLine(line) }
