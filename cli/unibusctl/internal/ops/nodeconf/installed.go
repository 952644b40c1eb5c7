package nodeconf

import (
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

const (
	// CommonConf is the file on a node that holds the contents of CommonFile.
	CommonConf = "nats/conf.d/common.conf"
	// ListsConf is the file with the account lists, which describe the application accounts and their shares.
	ListsConf = "nats/conf.d/account-lists.conf"
)

var metadataPattern = regexp.MustCompile(`(?m)^\s*(unibus_\w+): "(.*)"$`)

func metadataIn(text []byte) map[string]string {
	metadata := map[string]string{}
	for _, m := range metadataPattern.FindAllSubmatch(text, -1) {
		metadata[string(m[1])] = string(m[2])
	}
	return metadata
}

// DeclaredMetadata returns the server metadata, including the account lists, in a node's rendered NodeConf and
// ListsConf. A server reports it once it has loaded those files.
func DeclaredMetadata(files map[string][]byte) map[string]string {
	metadata := metadataIn(files[NodeConf])
	if sys.HasLists(metadata) { // earlier releases have no ListsConf
		return metadata
	}
	for key, subject := range metadataIn(files[ListsConf]) {
		metadata[key] = sys.DecodeList(subject)
	}
	return metadata
}

// DeclaredShares returns the shares in a node's rendered NodeConf and ListsConf.
func DeclaredShares(files map[string][]byte) []bus.AppShare {
	return sys.AppSharesIn(DeclaredMetadata(files))
}

// MustShowLists reports whether a cluster at this storage format level needs the account lists in its servers'
// metadata, where the services of earlier releases read them, and every account can. If the level is unknown (0), it
// keeps the choice that was made in the installed NodeConf, which is empty for a new cluster.
func MustShowLists(level stream.Level, installedNodeConf []byte) bool {
	if level == 0 {
		return sys.HasLists(metadataIn(installedNodeConf))
	}
	return level < stream.Level13
}
