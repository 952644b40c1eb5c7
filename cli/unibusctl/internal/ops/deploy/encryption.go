package deploy

import (
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// mayUseEncryption reports whether a key for JetStream's encryption in nats.conf may be older than this run. Empty machines do not
// tell, and a recovery must not stop at a setting that the lost cluster had.
func (d *deployment) mayUseEncryption() bool {
	hasKey := func(h *host) bool {
		return lint.NamesEncryptionKey(h.present[nodeconf.CommonConf]) || lint.NamesEncryptionKey(h.present[nodeconf.LocalConf])
	}
	return slices.ContainsFunc(d.allNodes, hasKey) || !slices.ContainsFunc(d.allNodes, (*host).isDeployed)
}
