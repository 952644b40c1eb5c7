package inventory

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/account/applimit"
)

const handWritten = `# Zürich
UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public ACCOUNTS_DISK_GB=3 # the large disk
export ACCOUNT_4='ci streams=3' # for builds
ACCOUNT_2=old # since May
ACCOUNT_3='logs   disk=1024MB'
#ACCOUNT_9=later

NODE_1="n1 public=198.18.0.1 nats=4251 also=a.lan ssh=a"
`

const afterEdits = `# Zürich
UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public ACCOUNTS_DISK_GB=4 # the large disk
export ACCOUNT_4="ci streams=3 disk=2GB" # for builds
# since May
ACCOUNT_3='logs   disk=1024MB'
ACCOUNT_5="shop disk=1GB memory=128MB streams=20 consumers=250 connections=500"
#ACCOUNT_9=later

NODE_1="n4 public=198.18.0.4 nats=4251 ssh=d"
SHARE_1="from=shop to=ci subjects=orders.>"
`

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openWritten(t *testing.T, text string) *File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "nodes.env")
	noError(t, os.WriteFile(path+".real", []byte(text), 0o600))
	noError(t, os.Chmod(path+".real", 0o664))
	noError(t, os.Symlink(path+".real", path))
	f, err := Open(path)
	noError(t, err)
	return f
}

func wantWritten(t *testing.T, f *File, want string) {
	t.Helper()
	got, err := os.ReadFile(f.Path + ".real")
	noError(t, err)
	info, err := os.Stat(f.Path)
	noError(t, err)
	if string(got) != want || info.Mode() != 0o664 {
		t.Errorf("mode %v, and\n%q, want\n%q", info.Mode(), got, want)
	}
}

// Edits change their own words and nothing else, however the file was saved. The result is UTF-8.
func TestEditsKeepTheRestOfTheInventory(t *testing.T) {
	crlf := strings.NewReplacer("\n", "\r\n").Replace
	for name, encode := range map[string]func(string) string{
		"plain":   func(s string) string { return s },
		"notepad": func(s string) string { return "\uFEFF" + crlf(s) },
		"powershell": func(s string) string {
			wide := []byte{0xff, 0xfe}
			for _, r := range crlf(s) {
				wide = append(wide, byte(r), 0)
			}
			return string(wide)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := openWritten(t, encode(handWritten))
			inv, err := f.Parse()
			noError(t, err)
			inv.Accounts[0].Limits.Disk = 2 << 30
			inv.Accounts[2] = Account{Name: "shop", Limits: applimit.ForNewAccount()}
			share := bus.AppShare{From: "shop", To: "ci", Kind: bus.ShareSubjects, Subject: "orders.>"}
			noError(t, f.Declare(AccountRows{Accounts: inv.Accounts, Shares: []bus.AppShare{share}}))
			noError(t, f.ReplaceNode(inv.Nodes[0], Node{Name: "n4", SSH: "d", Public: "198.18.0.4"}))
			wantWritten(t, f, encode(handWritten))
			noError(t, f.Save())
			want := crlf(afterEdits)
			if name == "plain" {
				want = afterEdits
			}
			wantWritten(t, f, want)
			noError(t, f.Restore())
			wantWritten(t, f, encode(handWritten))
		})
	}
}

func TestInventoryInUnmarkedUTF16IsRejected(t *testing.T) {
	wide := strings.Join(strings.Split(handWritten, ""), "\x00") + "\x00"
	path := filepath.Join(t.TempDir(), FileName)
	noError(t, os.WriteFile(path, []byte(wide), 0o600))

	_, openErr := Open(path)
	_, parseErr := Parse(path, []byte(wide))
	for _, err := range []error{openErr, parseErr} {
		if !strings.Contains(fmt.Sprint(err), "save it as UTF-8") {
			t.Errorf("got %v", err)
		}
	}
}

func TestRefusedEditsLeaveTheInventory(t *testing.T) {
	f := openWritten(t, handWritten)
	for _, value := range []string{"a\nSTORAGE_GB=20", "$HOME", `"'`} {
		if f.Set("API_AUTHORITIES", value) == nil {
			t.Errorf("%q is accepted", value)
		}
	}
	noError(t, f.Set("STORAGE_GB", "1"))
	if f.Save() == nil {
		t.Error("an invalid inventory is saved")
	}
	wantWritten(t, f, handWritten)

	noError(t, f.Set("STORAGE_GB", "20"))
	noError(t, os.WriteFile(f.Path, []byte(afterEdits), 0o600))
	if err := f.Save(); !strings.Contains(fmt.Sprint(err), "was changed while") {
		t.Errorf("after another edit: %v", err)
	}
	wantWritten(t, f, afterEdits)
}
