package lint

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// isEncryptionSetting reports whether this key of the jetstream block turns on encryption at rest.
func isEncryptionSetting(key string) bool {
	name := nodeconf.UsualName("jetstream", key)
	return name == "key" || name == "tpm"
}

// NamesEncryptionKey reports whether the text of an operator's configuration file contains the name of a JetStream
// encryption setting. It is used for remote nodes, whose stores can't be inspected.
func NamesEncryptionKey(text []byte) bool {
	for token := range lexConf(string(text)) {
		if token.kind == lexemeKey && isEncryptionSetting(token.text) {
			return true
		}
	}
	return false
}

// checkEncryption reports a JetStream encryption key, because unibus can't check encrypted files for corruption. A new
// key is a critical finding. A key that is already in use causes only a warning, because the server can't read its
// store without it.
func (l *linter) checkEncryption() {
	const problem = "jetstream has an encryption key: the node cannot check encrypted files for damage, not even those of the users"
	key := l.encryptionKey()

	// l.running is the configuration that the server currently runs with, if it was given with --against.
	isRunningWithKey := l.running != nil && l.running.encryptionKey() != nil
	switch {
	case key == nil:
	case l.isKeyInUse, isRunningWithKey, l.mayHaveEncryptedStore():
		l.addFinding(diag.Warning, key.pos, problem, "keep it while a store is encrypted with it, and run unibusctl cluster check --deep regularly")
	case l.isOnNode(), l.running != nil: // the store or the running configuration shows that the key is new
		l.addCritical(key.pos, problem, "remove it, and encrypt the disk instead")
	default: // there is no way to tell whether the key is in use
		l.addCritical(key.pos, problem, "if the node runs with it already, keep it, and check with --against; otherwise encrypt the disk instead")
	}
}

// encryptionKey returns the setting that turns on JetStream encryption, or nil.
func (l *linter) encryptionKey() *confValue {
	for _, block := range l.conf.root.lookupAll("jetstream") {
		for _, f := range block.fields {
			if isEncryptionSetting(f.key) && (isSet(f.value) || len(f.value.fields) > 0) {
				return f.value
			}
		}
	}
	return nil
}

// mayHaveEncryptedStore reports whether the node's JetStream store is on this host, and is either encrypted or
// unreadable for the current user.
func (l *linter) mayHaveEncryptedStore() bool {
	if !l.isOnNode() {
		return false
	}

	store := os.DirFS(filepath.Join(l.setting("jetstream.store_dir").string(), "jetstream"))
	if _, err := fs.ReadDir(store, "."); err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}

	// nats-server writes a meta.key file for each encrypted stream.
	keys, _ := fs.Glob(store, "*/streams/*/meta.key") // the pattern is valid
	return len(keys) > 0
}
