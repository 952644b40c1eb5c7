package pki

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

// Certificates and keys work as Notepad and PowerShell save them, and are copied in the form that nats-server reads.
func TestPEMFilesFromWindows(t *testing.T) {
	for name, enc := range map[string]encoding.Encoding{
		"UTF-8":  unicode.UTF8BOM,
		"UTF-16": unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
	} {
		t.Run(name, func(t *testing.T) {
			f := newIssuedFixture(t)
			leaves := f.dir.Node("n1")
			original := must(os.ReadFile(leaves.Cert(ServerLeaf)))(t)
			for _, path := range []string{f.dir.CACert(ClientCA), leaves.Cert(ServerLeaf), leaves.Key(ServerLeaf)} {
				text := strings.ReplaceAll(string(must(os.ReadFile(path))(t)), "\n", "\r\n")
				if err := os.WriteFile(path, must(enc.NewEncoder().Bytes([]byte(text)))(t), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			f.requireNoFindings()
			if leaves.read(ServerLeaf) == nil {
				t.Error("the certificate counts as corrupt, so any certificate of the node would replace it")
			}

			copied := LeafDir(t.TempDir())
			if err := copyLeaf(leaves, copied, ServerLeaf); err != nil {
				t.Fatal(err)
			}
			if got := must(os.ReadFile(copied.Cert(ServerLeaf)))(t); !bytes.Equal(got, original) {
				t.Errorf("the copy is %q", got)
			}
		})
	}
}
