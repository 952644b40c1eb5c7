package accessfile

import (
	"cmp"
	"errors"
	"fmt"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// Member is a membership as one line: see membership. A file may also have it as a mapping.
type Member string

// memberFields is a Member as a mapping.
type memberFields struct {
	Role      string   `yaml:"role" json:"role"`
	Until     string   `yaml:"until,omitempty" json:"until,omitempty"`
	Then      string   `yaml:"then,omitempty" json:"then,omitempty"`
	Subscribe []string `yaml:"subscribe,omitempty" json:"subscribe,omitempty"`
	Publish   []string `yaml:"publish,omitempty" json:"publish,omitempty"`
	Topics    string   `yaml:"topics,omitempty" json:"topics,omitempty"` // all or none
}

// UnmarshalYAML decodes a room member from either a line of text or a mapping, and stores it as a line. The YAML
// library accepts two signatures for this method. This is the older one, because with the newer one the library accepts
// unknown fields.
func (m *Member) UnmarshalYAML(decode func(any) error) error {
	// Decoding into a nodeCapture yields the YAML node, which shows the form of the value.
	var captured nodeCapture
	if err := decode(&captured); err != nil {
		return err
	}
	if captured.node == nil || captured.node.Kind != yaml.MappingNode {
		return decode((*string)(m))
	}

	var fields memberFields
	if err := decode(&fields); err != nil {
		return err
	}
	parsed, err := fields.membership()
	if err != nil {
		return &yaml.TypeError{Errors: []string{fmt.Sprintf("line %d: %v", captured.node.Line, err)}}
	}
	*m = Member(parsed.String())
	return nil
}

// membership validates the mapping form of a room member, and converts it. It checks every value, because the result is
// written as one line, in which a value with a space would add words.
func (f memberFields) membership() (m Membership, err error) {
	hasPatterns := f.Subscribe != nil || f.Publish != nil
	switch {
	case f.Role == "":
		return m, errors.New("a member needs role: reader, writer or owner. Add the `role` field to this entry")
	case f.Then != "" && f.Until == "":
		return m, errors.New("`then` requires `until`, the time at which the role changes")
	case f.Topics != "" && f.Topics != "all" && f.Topics != "none":
		return m, fmt.Errorf("topics must be all or none, not %.40q. To allow only some topics, list their patterns under `subscribe` "+
			"and `publish` instead", f.Topics)
	case f.Topics != "" && hasPatterns:
		return m, errors.New("use either `topics`, or `subscribe` and `publish`, but not both")
	case hasPatterns, f.Topics == "none":
		m.Topics = &bus.TopicPermissions{Subscribe: f.Subscribe, Publish: f.Publish}
	}
	m.AllTopics = f.Topics == "all"

	var roleErr, untilErr, thenErr error
	m.Role, roleErr = bus.ParseRoomRole(f.Role)
	if f.Until != "" {
		m.Until, untilErr = parseTime(f.Until)
	}
	if f.Then != "" {
		m.Afterwards, thenErr = bus.ParseRoomRole(f.Then)
	}
	return m, cmp.Or(roleErr, untilErr, thenErr, m.Topics.Validate(m.Role))
}
