package nodeconf

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/nats-io/nkeys"

	"unibus.internal/cli/unibusctl/pki"
	"unibus.internal/cli/unibusctl/term"
)

// GatewayKey is the name of the key with which the gateway of the membership service connects to account BUS.
//
// A secrets directory from before level 8 has no file for it. The key is then derived from three others, so that an
// upgrade needs no extra step, and every copy and backup of the directory gives the same key. Two of the three are on
// no node, so only somebody who has the whole directory can derive it.
const GatewayKey = "membership-gateway"

const gatewayKeyFile = GatewayKey + ".nk"

// lacksGatewayKey reports whether dir has no generation of the gateway's key.
func lacksGatewayKey(dir string) bool {
	files := []string{gatewayKeyFile, pki.GenerationPath(gatewayKeyFile, "next"), pki.GenerationPath(gatewayKeyFile, "old")}
	return !slices.ContainsFunc(files, func(file string) bool { return term.Exists(filepath.Join(dir, file)) })
}

// readCurrentSeed reads the generation of a key that the nodes use.
func readCurrentSeed(dir string, k Key) (seed []byte, public string, err error) {
	if k.Name != GatewayKey || !lacksGatewayKey(dir) {
		return readSeed(dir, k.File(), k)
	}
	if seed, err = deriveGatewaySeed(dir); err != nil {
		return nil, "", err
	}
	public, err = k.Public(seed)
	return seed, public, err
}

// deriveGatewaySeed returns the content that the missing file of the gateway's key stands for.
func deriveGatewaySeed(dir string) ([]byte, error) {
	var material []byte
	for _, k := range Keys() {
		if k.Name != "ops" && k.Name != "sys" && k.Name != "issuer" {
			continue
		}
		seed, _, err := readSeed(dir, k.File(), k)
		if err != nil {
			return nil, err
		}
		material = append(material, bytes.TrimSpace(seed)...)
	}
	raw, err := hkdf.Key(sha256.New, material, nil, "unibus/v1/"+GatewayKey, 32)
	if err != nil {
		return nil, fmt.Errorf("derive %s: %w", gatewayKeyFile, err)
	}
	seed, err := nkeys.EncodeSeed(nkeys.PrefixByteUser, raw)
	return append(seed, '\n'), err
}

// saveDerivedGatewayKey writes a derived key to its file. It must precede every rotation, which could otherwise change
// the key without stages.
func saveDerivedGatewayKey(dir string) error {
	if !lacksGatewayKey(dir) {
		return nil
	}
	seed, err := deriveGatewaySeed(dir)
	if err != nil {
		return err
	}
	return term.WriteFile(filepath.Join(dir, gatewayKeyFile), seed, 0o600, false)
}
