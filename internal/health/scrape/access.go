// Package scrape decides who may read a node's metrics through the API port.
//
// Metrics matter most when the cluster has lost quorum, so unibusctl stores these access settings in a file on each node
// rather than in replicated storage.
package scrape

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"
)

// AccessFile is the name of the file that holds an Access. It is stored next to the client CA, so it can be written
// only by those who already decide whom the node trusts.
const AccessFile = "metrics-access.json"

// The paths of the two services' metrics on the API's port.
const (
	MembershipPath  = "/metrics/membership"
	AuthcalloutPath = "/metrics/authcallout"
)

// Challenge is the WWW-Authenticate header of a rejected scrape.
const Challenge = `Bearer realm="metrics"`

// Access is the content of AccessFile. Its zero value allows nothing.
type Access struct {
	Hashes          []string `json:"secret_sha256,omitempty"`
	AuthcalloutPort int      `json:"authcallout_port"` // of the auth service's metrics, on 127.0.0.1
}

// ParseAccess parses the content of AccessFile.
func ParseAccess(data []byte) (Access, error) {
	var a Access
	if err := json.Unmarshal(data, &a); err != nil {
		return Access{}, err
	}
	return a, nil
}

// Allows reports whether secret grants access to the metrics. The comparison's timing can reveal only the hashes, which
// are public.
func (a Access) Allows(secret string) bool {
	return secret != "" && slices.Contains(a.Hashes, Hash(secret))
}

// NewSecret returns a secret with 256 random bits. With that much entropy, its hash needs no salt and may be kept in
// Git.
func NewSecret(rand io.Reader) (string, error) {
	raw := make([]byte, 32)
	if _, err := io.ReadFull(rand, raw); err != nil {
		return "", fmt.Errorf("make a secret for the metrics: %w", err)
	}
	return "ubm_" + hex.EncodeToString(raw), nil
}

// Hash returns the SHA-256 of a secret, as sha256sum prints it.
func Hash(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}
