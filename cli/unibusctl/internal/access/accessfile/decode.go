package accessfile

import (
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// This file turns the YAML tree of an access file into a File, in linear time.

// keysPerMapping is the size of the largest mapping that the YAML library gets. It compares each key with every other.
const keysPerMapping = 64

// decodeTree decodes top, the top-level node of a file, and rejects unknown fields and duplicate keys. The tree must
// be within the limits of treeSize.
func decodeTree(top *yaml.Node) (f File, err error) {
	_, tests := findChild(top, "tests")
	splitter := mappingSplitter{originals: map[*yaml.Node][]*yaml.Node{}, tests: tests}
	defer splitter.restore()
	if err := splitter.splitAll(top); err != nil {
		return f, err
	}

	// Only a Decoder can reject unknown fields, and it takes a text. So give it an empty one, and swap the tree in.
	decoder := yaml.NewDecoder(strings.NewReader("{}"))
	decoder.KnownFields(true)
	err = decoder.Decode(&treeSwapper{tree: top, into: &f})
	return f, err
}

// treeSwapper decodes a tree into a File, in place of the node that the YAML library has parsed.
type treeSwapper struct {
	tree *yaml.Node
	into *File
}

// UnmarshalYAML has the older of the library's two signatures, because only that one keeps rejecting unknown fields.
func (s *treeSwapper) UnmarshalYAML(decode func(any) error) error {
	var captured nodeCapture
	if err := decode(&captured); err != nil {
		return err
	}
	*captured.node = *s.tree
	return decode(s.into)
}

// nodeCapture receives the node that is being decoded.
type nodeCapture struct{ node *yaml.Node }

func (c *nodeCapture) UnmarshalYAML(n *yaml.Node) error {
	c.node = n
	return nil
}

// mappingSplitter temporarily rewrites large mappings as a merge of small ones: {<<: [{a: 1}, {b: 2}]}.
type mappingSplitter struct {
	originals map[*yaml.Node][]*yaml.Node // the Content of each rewritten mapping
	tests     *yaml.Node                  // left as it is: Tests reads the nodes itself, and a user may be listed twice
}

// splitAll rewrites the mappings in the tree at n. It returns an error for the first duplicate key.
func (s mappingSplitter) splitAll(n *yaml.Node) error {
	if n == s.tests {
		return nil
	}
	n = resolveAlias(n)
	if s.originals[n] != nil {
		return nil // done before, through another alias
	}

	for _, child := range n.Content {
		if err := s.splitAll(child); err != nil {
			return err
		}
	}
	if n.Kind != yaml.MappingNode {
		return nil
	}

	if err := checkDistinctKeys(n); err != nil {
		return err
	}
	s.split(n)
	return nil
}

// split rewrites one mapping if it is large. It also does so if the mapping has a merge key, because the library lets a
// merged entry overrule the mapping's own if the keys have a type such as bus.Handle. Within one merge, the first wins.
func (s mappingSplitter) split(mapping *yaml.Node) {
	hasMerge := slices.ContainsFunc(mapping.Content, isMergeKey)
	if !hasMerge && len(mapping.Content) <= 2*keysPerMapping {
		return
	}

	var own, merged []*yaml.Node
	for pair := range slices.Chunk(mapping.Content, 2) {
		switch key, value := pair[0], pair[1]; {
		case !isMergeKey(key):
			own = append(own, key, value)
		case value.Kind == yaml.SequenceNode:
			merged = value.Content
		default:
			merged = []*yaml.Node{value}
		}
	}

	parts := &yaml.Node{Kind: yaml.SequenceNode, Line: mapping.Line}
	for chunk := range slices.Chunk(own, 2*keysPerMapping) {
		parts.Content = append(parts.Content, &yaml.Node{Kind: yaml.MappingNode, Line: mapping.Line, Content: chunk})
	}
	parts.Content = append(parts.Content, merged...)

	s.originals[mapping] = mapping.Content
	mapping.Content = []*yaml.Node{{Kind: yaml.ScalarNode, Tag: "!!merge", Value: "<<", Line: mapping.Line}, parts}
}

func (s mappingSplitter) restore() {
	for mapping, content := range s.originals {
		mapping.Content = content
	}
}

func isMergeKey(n *yaml.Node) bool { return n.Value == "<<" && n.ShortTag() == "!!merge" }

// checkDistinctKeys returns an error for the first key that a mapping repeats. The library would report every pair.
func checkDistinctKeys(mapping *yaml.Node) error {
	lines := make(map[string]int, len(mapping.Content)/2)
	for pair := range slices.Chunk(mapping.Content, 2) {
		name := resolveAlias(pair[0]).Value
		if first, isRepeated := lines[name]; isRepeated {
			return fmt.Errorf("line %d: mapping key %.80q already defined at line %d", pair[0].Line, name, first)
		}
		lines[name] = pair[0].Line
	}
	return nil
}
