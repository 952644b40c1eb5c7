// Package nodeenv reads node.env, the generated file that describes a node to the commands that run beside its
// nats-server. Those commands get no settings from their environment.
package nodeenv

import (
	"os"
	"strings"
)

// Settings holds the variables of node.env, by name.
type Settings map[string]string

// Read reads the node.env at path.
func Read(path string) (Settings, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	settings := Settings{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		settings[name] = value
	}
	return settings, nil
}

// PeerURLs returns the API URLs of the other nodes.
func (s Settings) PeerURLs() []string {
	return strings.Split(s["UNIBUS_API_URL"], ",")[1:] // this node is listed first
}
