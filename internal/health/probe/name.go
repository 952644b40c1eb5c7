// Package probe identifies unibus's own test logins. unibus deliberately connects without valid credentials to check that
// such clients are rejected, and those attempts shouldn't be counted as real login failures.
//
// A test login identifies itself through its client name, which contains a timestamp signed with a key listed in the auth
// service's configuration. This never grants access. It only changes how the rejection is recorded.
package probe

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/internal/backup/backuplogin"
)

const (
	separator = " proof:"
	// signingDomain keeps a proof from being mistaken for any other signature of its key.
	signingDomain = "unibus/v1/probe\x00"
	// maxAge is how long a proof is valid. It allows for clock skew on an operator's host, and for a whole run of
	// `unibusctl doctor`.
	maxAge = 5 * time.Minute
	// keyHintLength is how many characters of the signer's key a name carries, so that Verify needs to check only one signature.
	keyHintLength = 12
)

// Name returns a client name for a test login (a probe): name, followed by a timestamp signed with key. If key can't
// sign, it returns name unchanged, and the probe is then counted as an ordinary rejected login.
func Name(name string, key nkeys.KeyPair, now time.Time) string {
	publicKey, err := key.PublicKey()
	if err != nil {
		return name
	}

	timestamp := strconv.FormatInt(now.Unix(), 10)
	signature, err := key.Sign([]byte(signingDomain + timestamp))
	if err != nil {
		return name
	}

	return fmt.Sprintf("%s%s%s:%s:%s", name, separator, publicKey[:keyHintLength], timestamp,
		base64.RawURLEncoding.EncodeToString(signature))
}

// NameWithSeed is like Name, but takes the seed file of the ops or membership-ctrl key. It signs with the key for
// backup logins, which is derived from that seed, because the auth service knows that key. If the seed can't be read,
// it returns name unchanged.
func NameWithSeed(name, seedFile string, now time.Time) string {
	key, err := backuplogin.Read(seedFile)
	if err != nil {
		return name
	}
	defer key.Wipe()
	return Name(name, key, now)
}

// Verify reports whether clientName belongs to one of unibus's own test logins, which carry a recent timestamp signed
// by one of the public keys in signers (see [Name]). It also returns the name without that proof.
func Verify(clientName string, signers []string, now time.Time) (name string, isProbe bool) {
	name, proof, hasProof := strings.Cut(clientName, separator)
	if !hasProof {
		return name, false
	}

	// The proof has the form KEY_PREFIX:UNIX_SECONDS:SIGNATURE.
	keyPrefix, rest, _ := strings.Cut(proof, ":")
	timestamp, encodedSignature, _ := strings.Cut(rest, ":")
	seconds, timeErr := strconv.ParseInt(timestamp, 10, 40)
	signature, signatureErr := base64.RawURLEncoding.DecodeString(encodedSignature)
	if timeErr != nil || signatureErr != nil || len(keyPrefix) != keyHintLength || now.Sub(time.Unix(seconds, 0)).Abs() > maxAge {
		return name, false
	}

	for _, signer := range signers {
		if !strings.HasPrefix(signer, keyPrefix) {
			continue
		}
		if key, err := nkeys.FromPublicKey(signer); err == nil && key.Verify([]byte(signingDomain+timestamp), signature) == nil {
			return name, true
		}
	}
	return name, false
}
