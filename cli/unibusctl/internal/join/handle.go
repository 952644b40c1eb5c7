package join

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"

	"unibus.internal/bus"
)

const (
	maxHandle = 32
	// keptOfLongName is how many characters of a long host name are kept. It equals the longest prefix of a reusable invite,
	// so that a shortened name still matches the prefix.
	keptOfLongName = 24
)

var hostNamePattern = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,253}$`)

// HandleOfHost parses a handle, or makes one from the name of a host: in lower case, with dashes for dots, and with a hash in
// place of the end if it is too long. The domain stays, because web-1.fra and web-1.ams are two hosts, and with the same
// handle a reusable invite could let one host take the place of the other.
func HandleOfHost(name string) (bus.Handle, error) {
	if !hostNamePattern.MatchString(name) || bus.ContainsSecret(name) {
		return bus.ParseHandle(name)
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	handle := strings.ReplaceAll(name, ".", "-")
	if len(handle) > maxHandle {
		sum := sha256.Sum256([]byte(name))
		handle = handle[:keptOfLongName] + hex.EncodeToString(sum[:])[:maxHandle-keptOfLongName]
	}
	return bus.ParseHandle(handle)
}
