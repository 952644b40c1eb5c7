package access

import (
	"cmp"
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
	name string
	root *yaml.Node

	later []laterSource // the files that Merge has added to root
}

// laterSource is a file that Merge has added. In the merged document, its lines are numbered from offset+1 to end.
type laterSource struct {
	name        string
	offset, end int
}

const nothingChanged = "nothing was changed: "

// errFileProblem marks a plan that has failed because of what the file says. Its text begins the message.
var errFileProblem = errors.New(nothingChanged)

// linePattern matches the line number with which each mistake in an error of Parse begins.
var linePattern = regexp.MustCompile(`(^|; )(?:yaml: )?line (\d+):`)

// ParseNamed is like Parse. Its errors, and those of MakePlan about the result, begin with NAME:LINE, as editors expect.
func ParseNamed(name string, r io.Reader) (File, error) {
	root := new(yaml.Node)
	f, err := parse(r, root)
	failure, failed := errors.AsType[*bus.Error](err)
	if !failed {
		f.source = &source{name: name, root: root}
		return f, cmp.Or(err, f.readKeyFiles(filepath.Dir(name)))
	}
	text := strings.TrimPrefix(failure.Error(), nothingChanged)
	text = linePattern.ReplaceAllString(text, "${1}"+strings.ReplaceAll(name, "$", "$$")+":${2}:")
	if !strings.HasPrefix(text, name+":") {
		text = name + ": " + text
	}
	named := bus.E(failure.Code, "%s%s", nothingChanged, text)
	named.Hint = failure.Hint
	return f, named
}

// locate returns "NAME:LINE: " for the entry at a path of names and positions, or for the last of its parents that the file has.
// It returns "" for an empty path, and if s is nil.
func (s *source) locate(path []any) string {
	if s == nil || len(path) == 0 {
		return ""
	}
	n := s.root.Content[0]
	line := n.Line
	for _, step := range path {
		name, value := findChild(n, fmt.Sprint(step))
		if name == nil {
			break
		}
		line = name.Line
		n = value
	}
	return s.atLine(line)
}

func (s *source) atLine(line int) string {
	if s == nil {
		return ""
	}
	for _, part := range s.later {
		if part.offset < line && line <= part.end {
			return fmt.Sprintf("%s:%d: ", part.name, line-part.offset)
		}
	}
	return fmt.Sprintf("%s:%d: ", s.name, line)
}

// findChild returns the key and the value of a mapping's entry. For an item of a list, it returns the item as both.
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

// enter sets the entry of the file to which the next problems belong.
func (p *planner) enter(path ...any) { p.entry = path }
