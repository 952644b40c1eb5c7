package accesscmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

// saveOnWindows writes text to a new file with CRLF line endings and the given encoding, and returns its path.
func saveOnWindows(t *testing.T, enc encoding.Encoding, text string) string {
	t.Helper()
	data, err := enc.NewEncoder().Bytes([]byte(strings.ReplaceAll(text, "\n", "\r\n")))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "saved")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestIssuerFilesAndTokensSavedOnWindows(t *testing.T) {
	const keySet = "{\"keys\":[\n]}\n"
	const token = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJwb2QifQ.c2ln"
	a, _, _ := cmdtest.NewApp()

	for name, enc := range map[string]encoding.Encoding{
		"UTF-8":             unicode.UTF8,
		"UTF-8 with a mark": unicode.UTF8BOM,
		"UTF-16 LE":         unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
		"UTF-16 BE":         unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	} {
		if got, err := readSettingFile("keys", saveOnWindows(t, enc, keySet)); got != keySet || err != nil {
			t.Errorf("%s: key set %q, %v", name, got, err)
		}
		if got, err := readWorkloadToken(a, saveOnWindows(t, enc, token+"\n")); got != token || err != nil {
			t.Errorf("%s: token %q, %v", name, got, err)
		}
	}

	// A failed command in PowerShell leaves a file with only the mark.
	if _, err := readSettingFile("issuer-ca", saveOnWindows(t, unicode.UTF8, "\uFEFF")); err == nil {
		t.Error("an empty CA file is accepted")
	}

	unmarked := unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)
	_, keysErr := readSettingFile("keys", saveOnWindows(t, unmarked, keySet))
	_, tokenErr := readWorkloadToken(a, saveOnWindows(t, unmarked, token))
	for _, err := range []error{keysErr, tokenErr} {
		if !strings.Contains(fmt.Sprint(err), "save it as UTF-8") {
			t.Errorf("UTF-16 without a mark: %v", err)
		}
	}
}
