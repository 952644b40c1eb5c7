package bus

import (
	"strings"
	"testing"
)

// A client signs the nonce of a server only if the key signs nothing else of that
// form. The signed text of an HTTP request begins with a quotation mark, and every
// other signed text of unibus with "unibus/v1/".
func TestServerNonceRejectsOtherPayloads(t *testing.T) {
	for _, good := range []string{"AAAAAAAAAAA", "Zm9vYmFyLTEyMw", "a-b_c-d_e-f", strings.Repeat("x", 64)} {
		if !IsServerNonce([]byte(good)) {
			t.Errorf("%q is refused", good)
		}
	}
	for _, bad := range []string{
		"", "short", "AAAAAAAAAA", strings.Repeat("x", 65), "AAAAAAAAAA=", "AAAAAAAAAA\n", "AAAAA AAAAAA", "AAAAAAAAAA.", "AAAAAAAAAA/",
		`"@method": POST`, "\"@method\": POST\n\"@authority\": n1:8470", "unibus/v1/room-key\x00ops", "unibus/v1/encryption-key", "AAAAAAAAAA\x00", "AAAAAAAAAAÄ",
	} {
		if IsServerNonce([]byte(bad)) {
			t.Errorf("%q would be signed", bad)
		}
	}
}
