package deploy

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// A key is new only to a cluster that is seen to run without one. So neither a replacement nor a recovery stops at it.
func TestEncryptionKeyIsNewOnlyToNodesWithoutIt(t *testing.T) {
	deployed := func(conf string) *host {
		return &host{installedFiles: map[string][]byte{nodeconf.NodeConf: []byte("#"), nodeconf.CommonConf: []byte(conf)}}
	}
	for name, c := range map[string]struct {
		all  []*host
		want bool
	}{
		"a cluster without a key": {[]*host{{}, deployed("max_payload: 4MB")}, false},
		"a replacement":           {[]*host{{}, deployed("jetstream {key: x}")}, true},
		"a recovery":              {[]*host{{}, {}}, true},
	} {
		if got := (&deployment{allNodes: c.all}).mayUseEncryption(); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
