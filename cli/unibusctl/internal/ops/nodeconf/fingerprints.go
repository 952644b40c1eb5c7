package nodeconf

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// SecretDigests returns a digest of each secret in dir, by name. A digest covers the secret's current, next and old
// files, so every stage of a rotation produces a new value.
func SecretDigests(dir string) (map[string]string, error) {
	digests := map[string]string{}
	for _, s := range Secrets() {
		var contents []byte
		for _, file := range []string{s.file, pki.GenerationPath(s.file, "next"), pki.GenerationPath(s.file, "old")} {
			data, err := userfile.ReadSecret(filepath.Join(dir, file))

			// Older secrets directories have no file for the gateway's key, which is derived instead.
			if file == gatewayKeyFile && lacksGatewayKey(dir) {
				data, err = deriveGatewaySeed(dir)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			contents = fmt.Appendf(contents, "%s\n", bytes.TrimSpace(data))
		}
		digests[s.Name] = bodyChecksum(contents)
	}
	return digests, nil
}

// TemplatesDigest returns a digest of the built-in templates. It distinguishes releases that generate different files
// from the same inventory.
func TemplatesDigest() string {
	var all []byte
	for _, name := range TemplateNames() {
		text, _ := templates.ReadFile("templates/" + name) // reading an embedded file can't fail
		all = append(all, text...)
	}
	return bodyChecksum(all)
}
