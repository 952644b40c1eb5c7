package oldconf

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"
)

func TestPostQuantumUserKeyIsRejected(t *testing.T) {
	pair, err := nkeys.CreateUser(nkeys.AlgMLDSA44)
	if err != nil {
		t.Fatal(err)
	}
	key, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "nats-server.conf")
	if err := os.WriteFile(path, []byte("authorization {users: [{nkey: "+key+"}]}"), 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := Read(time.Now(), path); err == nil || !strings.Contains(err.Error(), "has 56 characters") {
		t.Errorf("got %v, want an error about the nkey", err)
	}
}
