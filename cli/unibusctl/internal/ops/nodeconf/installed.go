package nodeconf

import (
	"regexp"
)

// CommonConf is the file on a node with the content of CommonFile.
const CommonConf = "nats/conf.d/common.conf"

var metadataPattern = regexp.MustCompile(`(?m)^\s*(unibus_\w+): "(.*)"$`)

// DeclaredMetadata returns the metadata that a server reports once it has loaded this text of a rendered NodeConf.
func DeclaredMetadata(text []byte) map[string]string {
	metadata := map[string]string{}
	for _, m := range metadataPattern.FindAllSubmatch(text, -1) {
		metadata[string(m[1])] = string(m[2])
	}
	return metadata
}
