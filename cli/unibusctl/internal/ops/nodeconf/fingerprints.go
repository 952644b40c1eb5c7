package nodeconf

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// SecretDigests returns a digest for each secret in dir, by name. Each stage of a rotation gives it a value that it never had.
func SecretDigests(dir string) (map[string]string, error) {
	digests := map[string]string{}
	for _, s := range Secrets() {
		var all []byte
		for _, file := range []string{s.file, pki.GenerationPath(s.file, "next"), pki.GenerationPath(s.file, "old")} {
			data, err := bus.ReadSecret(filepath.Join(dir, file))
			if file == gatewayKeyFile && lacksGatewayKey(dir) {
				data, err = deriveGatewaySeed(dir)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			all = fmt.Appendf(all, "%s\n", bytes.TrimSpace(data))
		}
		digests[s.Name] = bodyChecksum(all)
	}
	return digests, nil
}

// TemplatesDigest tells apart releases that generate different files from one inventory.
func TemplatesDigest() string {
	var all []byte
	for _, name := range TemplateNames() {
		text, _ := templates.ReadFile("templates/" + name) // they are embedded in the program
		all = append(all, text...)
	}
	return bodyChecksum(all)
}
