package nodeconf

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/nats-io/nkeys"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// GatewayKey is the name of the nkey with which the membership service's JetStream gateway connects to the NATS account
// BUS.
//
// A secrets directory created before storage level 8 has no file for this key. The key is then derived from three other
// keys, so that an upgrade needs no extra step and every copy of the directory yields the same key. Two of the three
// aren't stored on any node, so only someone with the whole directory can derive it.
const GatewayKey = "membership-gateway"

const gatewayKeyFile = GatewayKey + ".nk"

// lacksGatewayKey reports whether dir has no seed file for GatewayKey, whether current, next or old.
func lacksGatewayKey(dir string) bool {
	files := []string{gatewayKeyFile, pki.GenerationPath(gatewayKeyFile, "next"), pki.GenerationPath(gatewayKeyFile, "old")}
	return !slices.ContainsFunc(files, func(file string) bool { return localfile.Exists(filepath.Join(dir, file)) })
}

// readCurrentSeed returns the current seed and public key of k from the secrets directory dir. It derives the gateway's key if
// dir has no file for it.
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

// deriveGatewaySeed derives the seed of GatewayKey from the ops, sys and issuer seeds in dir. It is used for secrets
// directories that have no file for that key.
func deriveGatewaySeed(dir string) ([]byte, error) {
	var keyMaterial []byte
	for _, k := range Keys() {
		if k.Name != "ops" && k.Name != "sys" && k.Name != "issuer" {
			continue
		}
		seed, _, err := readSeed(dir, k.File(), k)
		if err != nil {
			return nil, err
		}
		keyMaterial = append(keyMaterial, bytes.TrimSpace(seed)...)
	}

	raw, err := hkdf.Key(sha256.New, keyMaterial, nil, "unibus/v1/"+GatewayKey, 32)
	if err != nil {
		return nil, fmt.Errorf("cannot derive the key file %s: %w", gatewayKeyFile, err)
	}
	seed, err := nkeys.EncodeSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, raw)
	return append(seed, '\n'), err
}

// saveDerivedGatewayKey stores the gateway's seed in the secrets directory dir, unless dir already has a file for it.
// Without that file, the seed is derived from three other keys. Call this function before rotating any key, so that the
// rotation doesn't change the gateway's key too.
func saveDerivedGatewayKey(dir string) error {
	if !lacksGatewayKey(dir) {
		return nil
	}
	seed, err := deriveGatewaySeed(dir)
	if err != nil {
		return err
	}
	return localfile.Create(filepath.Join(dir, gatewayKeyFile), seed, 0o600)
}
