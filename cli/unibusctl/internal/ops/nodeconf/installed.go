package nodeconf

import (
	"regexp"
)

// CommonConf is the file on a node that holds the contents of CommonFile.
const CommonConf = "nats/conf.d/common.conf"

var metadataPattern = regexp.MustCompile(`(?m)^\s*(unibus_\w+): "(.*)"$`)

// DeclaredMetadata returns the server metadata that is set in the text of a rendered NodeConf. A server reports this
// metadata once it has loaded the file.
func DeclaredMetadata(text []byte) map[string]string {
	metadata := map[string]string{}
	for _, m := range metadataPattern.FindAllSubmatch(text, -1) {
		metadata[string(m[1])] = string(m[2])
	}
	return metadata
}
