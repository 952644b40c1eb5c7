package audit

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nkeys"
)

// A key rotation replaces the key file under a running Writer, which must then skip its checkpoints.
func TestWriterSkipsCheckpointsAfterItsKeyIsReplaced(t *testing.T) {
	keyFile := filepath.Join(t.TempDir(), "membership-ctrl.nk")
	install := func(key nkeys.KeyPair) {
		seed, err := key.Seed()
		if err = errors.Join(err, os.WriteFile(keyFile, seed, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	oldKey, oldPublic := auditKey(t, 7)
	newKey, _ := auditKey(t, 8)

	install(oldKey)
	w := NewWriter(Config{Instance: "membership-n1", Signer: SeedSigner(keyFile)})
	w.signerKey = oldPublic // NewWriter doesn't read it without a connection
	if err := w.buildBlock(&inflightBlock{heads: map[string]blockRef{}}); err != nil {
		t.Fatalf("a checkpoint before the rotation: %v", err)
	}

	install(newKey)
	if err := w.buildBlock(&inflightBlock{heads: map[string]blockRef{}}); !errors.Is(err, errCannotSign) {
		t.Errorf("a checkpoint after the rotation: got %v, want %v", err, errCannotSign)
	}
	if err := w.buildBlock(&inflightBlock{dropped: 1}); err != nil {
		t.Errorf("an ordinary block after the rotation: %v", err)
	}
}

// During a rotation, earlier releases wrote checkpoints that name the old key but are signed with the new one. Those
// are valid only if the new key is trusted.
func TestVerifyCheckpointThatNamesTheFormerKey(t *testing.T) {
	chains := sampleChains(t)
	oldPublic := chains.public
	newKey, newPublic := auditKey(t, 8)
	chains.signer = newKey
	chains.addCheckpoint("membership-n1")

	report := verifyMessages(chains.stored, 1, oldPublic, newPublic)
	if !report.OK || report.Unsigned != 0 || !slices.Contains(report.Signers, newPublic) {
		t.Errorf("with both keys: %+v", report)
	}

	_, otherPublic := auditKey(t, 9)
	for _, signers := range [][]string{nil, {oldPublic}, {oldPublic, otherPublic}} {
		if report := verifyMessages(chains.stored, 1, signers...); report.OK {
			t.Errorf("the log is accepted with the signers %s", signers)
		}
	}
}
