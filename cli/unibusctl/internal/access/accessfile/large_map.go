package accessfile

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// largeMap is a map of which an access file can have tens of thousands of entries. The YAML library compares each key of a
// mapping with every other, so a largeMap gives it a few keys at a time.
type largeMap[K comparable, V any] map[K]V

const keysPerDecode = 64

// UnmarshalYAML decodes a large mapping in chunks of keysPerDecode entries, because the YAML library's check for
// duplicate keys takes quadratic time. The library accepts two signatures for this method. This is the older one,
// because only it keeps rejecting unknown fields.
func (m *largeMap[K, V]) UnmarshalYAML(decode func(any) error) error {
	// Decoding into a nodeCapture yields the YAML node that decode reads from.
	var captured nodeCapture
	if err := decode(&captured); err != nil {
		return err
	}

	// Decode a small or unusual mapping in one go. Content has two nodes for each entry: its key and its value.
	n := captured.node
	if n == nil || n.Kind != yaml.MappingNode || len(n.Content) <= 2*keysPerDecode || !hasDistinctPlainKeys(n) {
		return decode((*map[K]V)(m))
	}

	// decode reads from n, so show it one chunk at a time.
	allContent := n.Content
	defer func() { n.Content = allContent }()
	for chunk := range slices.Chunk(allContent, 2*keysPerDecode) {
		n.Content = chunk
		if err := decode((*map[K]V)(m)); err != nil {
			return err
		}
	}
	return nil
}

// nodeCapture receives the node that is being decoded.
type nodeCapture struct{ node *yaml.Node }

func (c *nodeCapture) UnmarshalYAML(n *yaml.Node) error {
	c.node = n
	return nil
}

// hasDistinctPlainKeys reports whether the keys of a YAML mapping are all distinct scalars, with no alias or merge key.
// Only then does each entry mean the same when it is decoded apart from the others.
func hasDistinctPlainKeys(n *yaml.Node) bool {
	seen := make(map[string]bool, len(n.Content)/2)
	for pair := range slices.Chunk(n.Content, 2) { // Content alternates keys and values
		key := pair[0]
		if key.Kind != yaml.ScalarNode || key.ShortTag() == "!!merge" || seen[key.Value] {
			return false
		}
		seen[key.Value] = true
	}
	return true
}
