package join

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"

	"unibus.internal/bus"
)

const (
	maxUsernameLength = 32
	// keptPrefixLength is how many characters of a long host name are kept. It equals the longest prefix of a reusable invite,
	// so that a shortened name still matches the prefix.
	keptPrefixLength = 24
)

var hostNamePattern = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,253}$`)

// HandleOfHost converts a host name to a username: in lower case, with dashes for dots, and with a hash in place of the
// end if it is too long. Any other input must already be a valid username.
func HandleOfHost(name string) (bus.Handle, error) {
	if !hostNamePattern.MatchString(name) || bus.ContainsSecret(name) {
		return bus.ParseHandle(name)
	}

	// Keep the domain, because web-1.fra and web-1.ams are two hosts. If they had the same username, a reusable invite
	// could let one take the place of the other.
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	handle := strings.ReplaceAll(name, ".", "-")
	if len(handle) > maxUsernameLength {
		sum := sha256.Sum256([]byte(name))
		handle = handle[:keptPrefixLength] + hex.EncodeToString(sum[:])[:maxUsernameLength-keptPrefixLength]
	}
	return bus.ParseHandle(handle)
}
