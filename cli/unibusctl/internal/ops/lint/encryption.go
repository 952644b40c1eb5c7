package lint

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/term"
)

// encryptionSettings are the names in the block jetstream that turn its encryption on.
const encryptionSettings = "key|ek|encryption_key|tpm"

// CheckEncryption returns only the findings about JetStream's encryption, for the directories of one cluster's nodes. A key is in
// use if isInUse says so, or if the store of any of these nodes is encrypted.
func CheckEncryption(isInUse bool, dirs ...string) (findings term.Findings) {
	var linters []*linter
	for _, dir := range dirs {
		if l := (&linter{dir: filepath.Clean(dir)}); l.loadConfig() {
			linters = append(linters, l)
		}
	}
	isInUse = isInUse || slices.ContainsFunc(linters, (*linter).mayHaveEncryptedStore)
	for _, l := range linters {
		l.isKeyInUse = isInUse
		l.checkEncryption()
		findings = append(findings, l.findings...)
	}
	return findings
}

// NamesEncryptionKey reports whether the text of an operator's file has such a setting. It is for a node on another machine.
func NamesEncryptionKey(text []byte) bool {
	return slices.ContainsFunc(confTokenPattern.FindAllString(string(text), -1), func(word string) bool {
		return slices.Contains(strings.Split(encryptionSettings, "|"), strings.ToLower(strings.Trim(word, `"'`)))
	})
}

// checkEncryption refuses a new key. It only warns of one in use, because the server cannot read its store without it.
func (l *linter) checkEncryption() {
	const problem = "jetstream has an encryption key: the node cannot check encrypted files for damage, not even those of the users"
	key := l.encryptionKey()
	isRunningWithKey := l.running != nil && l.running.encryptionKey() != nil
	switch {
	case key == nil:
	case l.isKeyInUse, isRunningWithKey, l.mayHaveEncryptedStore():
		l.addFinding(term.Warning, key.pos, problem, "keep it while a store is encrypted with it, and run unibusctl cluster check --deep regularly")
	case l.isOnNode(), l.running != nil:
		l.addCritical(key.pos, problem, "remove it, and encrypt the disk instead")
	default:
		l.addCritical(key.pos, problem, "if the node runs with it already, keep it, and check with --against; otherwise encrypt the disk instead")
	}
}

func (l *linter) encryptionKey() *confValue {
	for _, block := range l.conf.root.lookupAll("jetstream") {
		for _, v := range block.lookupAll(encryptionSettings) {
			if isSet(v) || len(v.fields) > 0 {
				return v
			}
		}
	}
	return nil
}

// mayHaveEncryptedStore reports whether the node's store is on this machine, and is encrypted or closed to this user.
func (l *linter) mayHaveEncryptedStore() bool {
	if !l.isOnNode() {
		return false
	}
	store := os.DirFS(filepath.Join(l.setting("jetstream.store_dir|store|storedir").string(), "jetstream"))
	if _, err := fs.ReadDir(store, "."); err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	keys, _ := fs.Glob(store, "*/streams/*/meta.key") // the pattern is valid
	return len(keys) > 0
}
