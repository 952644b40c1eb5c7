package cli

import (
	"bufio"
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestImport moves users from an old system to a new cluster on the same machine. The
// old system is a single server with records in an invented format. The recipes of the
// documentation must copy them unchanged, as a user who may only read. Users keep
// their keys and rooms, and ended access stays ended. The old system must not change,
// so that its clients can go back.
func TestImport(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	path := []string{filepath.Dir(cluster.NatsCLI(t)), filepath.Dir(external.Find(t, "sqlite3", "sqlite3")), filepath.Dir(external.Find(t, "jq", "jq"))}
	w := team.Open(t, cluster.Start(t, cluster.Options{Authcallout: true, Membership: true, Lease: cluster.ShortLease}))
	m := &migration{directSuite: &directSuite{w}, old: newOldSystem(t, w), dir: t.TempDir(), path: strings.Join(append(path, w.Bin), ":"), doc: readRecipes(t)}
	w.WaitHealthy(30 * time.Second)
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"before the first admin", m.checkBeforeFirstAdmin},
		{"buckets", m.checkBucketRecipes},
		{"database", m.checkDatabaseRecipe},
		{"dry run", m.checkDryRun},
		{"killed", m.checkKilledImport},
		{"again", m.checkRepeatedImport},
		{"the clients move", m.checkImportedUsersConnect},
		{"what has ended", m.checkRevokedStayRevoked},
		{"the way back", m.checkRollback},
	} {
		t.Run(s.name, s.test)
	}
}

type migration struct {
	*directSuite
	old  *oldSystem
	dir  string // working directory of the recipes
	path string
	doc  recipes
}

// recipes are the code blocks of docs/access/database-import.md.
type recipes struct{ database, buckets, look, seen, words, translate, dryRun string }

func readRecipes(t *testing.T) recipes {
	t.Helper()
	text, err := os.ReadFile("../../docs/access/database-import.md")
	if err != nil {
		t.Fatal(err)
	}
	var blocks []string
	for _, m := range regexp.MustCompile("(?s)\n```(\\w*)\n(.*?)\n```\n").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, m[1], m[2])
	}
	// The first block is an example of an inventory.
	if len(blocks) != 16 || blocks[2] != "sh" || blocks[4] != "sh" || blocks[6] != "sh" ||
		blocks[8] != "" || blocks[10] != "jq" || blocks[12] != "sh" || blocks[14] != "sh" {
		t.Fatalf("other recipes than expected: %q", blocks)
	}
	return recipes{blocks[3], blocks[5], blocks[7], blocks[9], blocks[11], blocks[13], blocks[15]}
}

// shell runs a recipe as an operator on a node would.
func (m *migration) shell(t *testing.T, script string) cluster.Result {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = m.dir
	cmd.Env = []string{"HOME=" + m.dir, "XDG_CONFIG_HOME=" + m.dir, "LC_ALL=C.UTF-8", "PATH=" + m.path + ":" + os.Getenv("PATH")}
	for k, v := range m.CLIEnv("") {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

func (m *migration) must(t *testing.T, script string) string {
	t.Helper()
	r := m.shell(t, script)
	if r.Code != 0 {
		t.Fatalf("exit %d\n%s\n%s%s", r.Code, script, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

func (m *migration) write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (m *migration) read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(m.dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// copyBuckets runs the recipe for buckets with the address of this test's server.
func (m *migration) copyBuckets(t *testing.T) {
	t.Helper()
	const address = "tls://127.0.0.1:4250"
	if !strings.Contains(m.doc.buckets, address) {
		t.Fatalf("the recipe does not name %s", address)
	}
	m.must(t, strings.Replace(m.doc.buckets, address, m.old.url, 1))
}

// extraOldUsers is how many members the old system has besides the named ones.
const extraOldUsers = 40

// oldSystem is the server of another system on this machine.
type oldSystem struct {
	t         testing.TB
	url       string
	ca        string
	reader    *team.Person // may read buckets, and nothing else
	superuser *team.Person // has all rights in the old system
	people    map[string]*team.Person
	js        jetstream.JetStream // JetStream of the old system, connected as own
}

func newOldSystem(t *testing.T, w *team.World) *oldSystem {
	t.Helper()
	o := &oldSystem{t: t, reader: team.NewPerson(t, "internal"), superuser: team.NewPerson(t, "old"), people: map[string]*team.Person{}}
	for _, name := range []string{"boss", "alice", "bob", "carol", "dan", "eve"} {
		o.people[name] = team.NewPerson(t, name)
	}
	cert, key := selfSigned(t)
	o.ca = cert
	var users strings.Builder
	for _, p := range o.people {
		fmt.Fprintf(&users, "{ nkey: %s, permissions: { publish: [\"chat.>\"], subscribe: [\"chat.>\", \"_INBOX.>\"] } }\n", p.Key().NKey())
	}
	url := w.StartBareServer(t, fmt.Sprintf(`
server_name: old
jetstream { store_dir: %q, max_file_store: 64MB, max_memory_store: 1MB }
tls { cert_file: %q, key_file: %q }
authorization { users: [
  { nkey: %s, permissions: { publish: ["$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*"], subscribe: ["_INBOX.>"] } }
  { nkey: %s }
  %s
] }`, t.TempDir(), cert, key, o.reader.Key().NKey(), o.superuser.Key().NKey(), users.String()))
	o.url = url
	cluster.WaitReady(t, 20*time.Second, "the old system", func() error {
		nc, err := o.connect(o.superuser)
		if err != nil {
			return err
		}
		t.Cleanup(nc.Close)
		o.js, err = jetstream.New(nc)
		return err
	})
	for _, b := range []string{"users", "rooms", "members"} {
		if _, err := o.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "UNIBUS_" + b, History: 5, Replicas: 1}); err != nil {
			t.Fatal(err)
		}
	}
	o.user(t, "boss", "admin", "active")
	o.user(t, "alice", "member", "active")
	o.user(t, "alice", "admin", "active")
	o.user(t, "bob", "member", "active")
	o.user(t, "carol", "member", "deleted")
	o.user(t, "dan", "admin", "active")
	o.user(t, "eve", "member", "asleep") // a status that the recipe does not know
	o.put(t, "users", "gone", `{}`)
	kv, err := o.js.KeyValue(t.Context(), "UNIBUS_users")
	if err != nil {
		t.Fatal(err)
	}
	if err := kv.Delete(t.Context(), "gone"); err != nil {
		t.Fatal(err)
	}
	o.put(t, "rooms", "ops", `{"owner":%q,"status":"open"}`, o.hex("alice"))
	o.put(t, "rooms", "attic", `{"owner":%q,"status":"closed"}`, o.hex("carol"))
	for name, role := range map[string]string{"alice": "owner", "bob": "write", "carol": "write"} {
		o.put(t, "members", "ops."+o.hex(name), `{"role":%q}`, role)
	}
	for i := range extraOldUsers {
		name := fmt.Sprintf("user%02d", i)
		o.people[name] = team.NewPerson(t, name)
		o.user(t, name, "member", "active")
		o.put(t, "members", "ops."+o.hex(name), `{"role":"read"}`)
	}
	return o
}

func (o *oldSystem) user(t *testing.T, name, role, status string) {
	t.Helper()
	o.put(t, "users", o.hex(name), `{"sign_pub":%q,"handle":%q,"role":%q,"status":%q}`, o.hex(name), name, role, status)
}

func (o *oldSystem) hex(name string) string { return o.people[name].Key().Hex() }

// put writes one entry as the old system would.
func (o *oldSystem) put(t *testing.T, bucket, key, format string, args ...any) {
	t.Helper()
	kv, err := o.js.KeyValue(t.Context(), "UNIBUS_"+bucket)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := kv.Put(t.Context(), key, fmt.Appendf(nil, format, args...)); err != nil {
		t.Fatal(err)
	}
}

// connect connects to the old system.
func (o *oldSystem) connect(p *team.Person) (*nats.Conn, error) {
	return nats.Connect(o.url, nats.RootCAs(o.ca), nats.Nkey(p.Key().NKey(), p.Pair.Sign),
		nats.Timeout(5*time.Second), nats.MaxReconnects(-1))
}

// streams describes everything that a reader could have changed by mistake.
func (o *oldSystem) streams(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for s := range o.js.ListStreams(t.Context()).Info() {
		out[s.Config.Name] = fmt.Sprintf("%d messages up to %d, %d consumers, %d deleted",
			s.State.Msgs, s.State.LastSeq, s.State.Consumers, s.State.NumDeleted)
	}
	return out
}

// selfSigned creates a certificate for loopback that is its own CA.
func selfSigned(t *testing.T) (certFile, keyFile string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "old"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	certFile, keyFile = filepath.Join(dir, "old.crt"), filepath.Join(dir, "old.key")
	for file, block := range map[string]*pem.Block{certFile: {Type: "CERTIFICATE", Bytes: der}, keyFile: {Type: "PRIVATE KEY", Bytes: private}} {
		if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return certFile, keyFile
}

// importArgs returns the command that imports the output of the recipes.
func (m *migration) importArgs(more ...string) []string {
	return append([]string{"import", filepath.Join(m.dir, "old.ndjson"), "--expect", "users=46,rooms=2,members=43", "--admins", "dan"},
		more...)
}

type importDocument struct {
	DryRun   bool `json:"dry_run"`
	Complete bool `json:"complete"`
	Counts   map[string]map[string]int
	Items    []struct {
		Kind, Name, Outcome, Detail string
		Done                        bool
	}
	OnlyHere map[string][]string `json:"only_here"`
}

func (m *migration) report(t *testing.T, code int, args ...string) importDocument {
	t.Helper()
	r := m.run(append(args, "--json")...)
	var d importDocument
	if err := json.Unmarshal([]byte(r.Stdout), &d); err != nil || r.Code != code {
		t.Fatalf("exit %d, want %d: %v\n%s%s", r.Code, code, err, r.Stdout, r.Stderr)
	}
	return d
}

// handles returns the handles of all users in the new cluster, sorted.
func (m *migration) handles(t *testing.T) []string {
	t.Helper()
	return strings.Fields(m.want(t, 0, "", "user", "list", "--names").Stdout)
}

// checkBeforeFirstAdmin checks that a new cluster admits nobody, and that only the ops
// seed can create the first admin.
func (m *migration) checkBeforeFirstAdmin(t *testing.T) {
	m.WantLoginClosed(m.old.people["boss"])
	m.write(t, "boss.ndjson",
		fmt.Sprintf(`{"kind":"user","sign_pub":%q,"handle":"boss","role":"admin","status":"active","expires_at":null}`, m.old.hex("boss")))
	m.want(t, 1, "no first admin yet", "import", filepath.Join(m.dir, "boss.ndjson"), "--expect", "users=1", "--admins", "boss", "--yes")
	if r := m.CLI("bootstrap", "--handle", "boss", "--sign-pub", m.old.hex("boss")); r.Code != 2 {
		t.Errorf("a bootstrap without the ops seed: exit %d", r.Code)
	}
	m.want(t, 0, "registered boss as the first admin", "bootstrap", "--handle", "boss", "--sign-pub", m.old.hex("boss"))
	m.want(t, 1, "already bootstrapped", "bootstrap", "--handle", "alice", "--sign-pub", m.old.hex("alice"))
	m.WaitForLogin(m.old.people["boss"], m.Nodes()...)
}

// checkBucketRecipes copies the buckets of the old system with the recipes, and shows their
// contents. A status that the recipes do not know must stop them, and leave nothing
// that could be imported.
func (m *migration) checkBucketRecipes(t *testing.T) {
	for name, file := range map[string]string{"internal.nk": m.old.reader.SeedFile(m.old.t), "old-ca.crt": m.old.ca} {
		if err := os.Symlink(file, filepath.Join(m.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	m.write(t, "words.jq", m.doc.words)
	before := m.old.streams(t)
	m.copyBuckets(t)
	after := m.old.streams(t)
	if len(before) != 3 || !maps.Equal(before, after) || strings.Count(fmt.Sprint(after), " 0 consumers") != 3 {
		t.Errorf("the copy changed the old system: %v, was %v", after, before)
	}
	if r := m.shell(t, m.doc.translate); r.Code == 0 || !strings.Contains(r.Stderr, "no word for status of") ||
		!strings.Contains(r.Stderr, "asleep") || m.read(t, "old.ndjson") != "" {
		t.Errorf("an unknown word: exit %d, %s%s", r.Code, r.Stderr, m.read(t, "old.ndjson"))
	}
	m.want(t, 1, "has users=0,rooms=0,members=0", m.importArgs("--yes")...)
	m.old.user(t, "eve", "member", "disabled")
	m.copyBuckets(t)
	if got := strings.TrimSuffix(m.must(t, m.doc.look), "\n"); got != m.doc.seen {
		t.Errorf("the recipe shows\n%s\nand the documentation\n%s", got, m.doc.seen)
	}
	m.must(t, m.doc.translate)
}

// checkDatabaseRecipe checks that the same records in a database give the same documents, even if
// they are still in its write-ahead log. The recipe must change neither file.
func (m *migration) checkDatabaseRecipe(t *testing.T) {
	fromBuckets := m.read(t, "old.ndjson")
	old := exec.CommandContext(t.Context(), external.Find(t, "sqlite3", "sqlite3"), "-bail", "unibus.db")
	old.Dir = m.dir
	stdin, err := old.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := old.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := old.Start(); err != nil {
		t.Fatal(err)
	}
	script := "PRAGMA journal_mode=wal;\nPRAGMA wal_autocheckpoint=0;\n"
	for table, columns := range map[string][]string{"users": {"sign_pub", "handle", "role", "status"}, "rooms": {"name", "owner", "status"}, "members": {"room", "sign_pub", "role"}} {
		var values []string
		for _, c := range columns {
			values = append(values, fmt.Sprintf("json_extract(value, '$.%s') AS %[1]s", c))
		}
		script += fmt.Sprintf("CREATE TABLE %s AS SELECT %s FROM json_each(readfile('%[1]s.json'));\n", table, strings.Join(values, ", "))
	}
	if _, err := io.WriteString(stdin, script+"SELECT 'written';\n"); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(stdout); lines.Text() != "written"; {
		if !lines.Scan() {
			t.Fatal("the old system did not write its database")
		}
	}
	database, log := m.read(t, "unibus.db"), m.read(t, "unibus.db-wal")
	m.must(t, m.doc.database)
	m.must(t, m.doc.translate)
	if got := m.read(t, "old.ndjson"); got != fromBuckets || strings.Count(got, "\n") != 46+2+43 {
		t.Errorf("from the database come\n%s\nfrom the buckets\n%s", got, fromBuckets)
	}
	if log == "" || m.read(t, "unibus.db") != database || m.read(t, "unibus.db-wal") != log {
		t.Error("the recipe changed the database")
	}
	if err := stdin.Close(); err != nil {
		t.Fatal(err)
	}
	if err := old.Wait(); err != nil {
		t.Fatal(err)
	}
}

// checkDryRun checks that a dry run reports everything and changes nothing. The same holds
// for a real run with a wrong file.
func (m *migration) checkDryRun(t *testing.T) {
	before := m.handles(t)
	if r := m.shell(t, m.doc.dryRun); r.Code != 0 || !strings.Contains(r.Stderr, "nothing was changed") {
		t.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
	d := m.report(t, 0, m.importArgs("--yes", "--dry-run")...)
	if !d.DryRun || !d.Complete || d.Counts["users"]["create"] != 45 || d.Counts["users"]["already"] != 1 ||
		d.Counts["rooms"]["create"] != 2 || d.Counts["members"]["create"] != 42 || d.Counts["members"]["skipped"] != 1 {
		t.Errorf("%+v", d.Counts)
	}
	// A file that was truncated at the end of a line is valid, but incomplete.
	whole := m.read(t, "old.ndjson")
	m.write(t, "old.ndjson", whole[:strings.LastIndex(strings.TrimSpace(whole), "\n")+1])
	m.want(t, 1, "has users=46,rooms=2,members=42, and --expect says users=46,rooms=2,members=43", m.importArgs("--yes")...)
	// A user of the new cluster has the same handle as one of the old system.
	m.write(t, "old.ndjson", strings.Replace(whole, `"handle":"bob"`, `"handle":"boss2"`, 1))
	m.addUser(t, "boss2")
	m.want(t, 1, "the handle belongs to", m.importArgs("--yes")...)
	m.want(t, 0, "", "user", "revoke", "boss2", "--yes")
	m.write(t, "old.ndjson", whole)
	if after := m.handles(t); !slices.Equal(append(before, "boss2"), after) {
		t.Errorf("registered are %v", after)
	}
}

// checkKilledImport kills an import halfway. The same command must complete it.
func (m *migration) checkKilledImport(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), filepath.Join(m.Bin, "unibusctl"), append([]string{"--direct"}, m.importArgs("--yes")...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + m.Dir}
	for k, v := range m.CLIEnv("") {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 60*time.Second, "some users to be there", func() error {
		if n := len(m.View.State().Users()); n < 8 {
			return fmt.Errorf("%d are there", n)
		}
		return nil
	})
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	there := len(m.handles(t)) - 1 // without boss2
	if there >= 46 {
		t.Fatalf("it was done before it was killed: %d users", there)
	}
	d := m.report(t, 0, m.importArgs("--yes")...)
	if d.DryRun || !d.Complete || d.Counts["users"]["create"]+d.Counts["users"]["already"] != 46 || d.Counts["users"]["already"] != there {
		t.Errorf("%d were there: %+v", there, d.Counts)
	}
	for _, i := range d.Items {
		if i.Done != (i.Outcome == "create") {
			t.Errorf("%s %s: %s, done %v", i.Kind, i.Name, i.Outcome, i.Done)
		}
	}
}

// checkRepeatedImport checks that a repeated import writes nothing.
func (m *migration) checkRepeatedImport(t *testing.T) {
	revision := func() (n uint64) {
		for _, u := range m.In(t).CurrentView().State().Users() {
			n = max(n, u.Revision)
		}
		return n
	}
	before := revision()
	d := m.report(t, 0, m.importArgs("--yes")...)
	if n := d.Counts["users"]["create"] + d.Counts["rooms"]["create"] + d.Counts["members"]["create"]; n != 0 ||
		d.Counts["members"]["already"] != 42 || revision() != before {
		t.Errorf("a second run: %+v, revision %d, before %d", d.Counts, revision(), before)
	}
}

// checkImportedUsersConnect checks that imported users can connect to the new cluster with their old
// keys.
func (m *migration) checkImportedUsersConnect(t *testing.T) {
	roles := map[string]string{}
	for _, u := range m.In(t).CurrentView().State().Users() {
		roles[string(u.Handle)] = fmt.Sprintf("%s %s", u.Role, u.Status)
	}
	for name, want := range map[string]string{"boss": "admin active", "alice": "member active", "bob": "member active", "carol": "member revoked", "dan": "admin active", "eve": "member suspended"} {
		if roles[name] != want {
			t.Errorf("%s is %q, want %q", name, roles[name], want)
		}
	}
	alice, bob := m.old.people["alice"], m.old.people["bob"]
	m.WaitForLogin(alice, m.Nodes()...)
	for _, name := range []string{"carol", "eve"} {
		for i, v := range m.TryLoginOnAllNodes(m.old.people[name]) {
			if v != team.LoginDenied {
				t.Errorf("n%d answers %s, who has no access in the old system: %s", i+1, name, v)
			}
		}
	}
	m.want(t, 1, "was archived", "room", "create", "attic", "--owner", "alice")
	reader, err := m.Dial(2, alice.Options(m.CA())...)
	if err != nil {
		t.Fatal(err)
	}
	sub, err := reader.SubscribeSync("room.ops.>")
	if err != nil {
		t.Fatal(err)
	}
	if err := reader.Flush(); err != nil {
		t.Fatal(err)
	}
	writer, err := m.Dial(1, bob.Options(m.CA())...)
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 10*time.Second, "alice to hear bob", func() error {
		if err := writer.Publish("room.ops."+bob.Key().NKey()+".hello", []byte("moved")); err != nil {
			return err
		}
		_, err := sub.NextMsg(time.Second)
		return err
	})
	m.want(t, 0, "user.import", "audit", "list", "--action", "user.import")
	m.want(t, 0, "", "audit", "verify")
}

// checkRevokedStayRevoked checks that an import never gives back access that was taken away in the new
// cluster. If the old system revokes a user, the next import revokes them here and
// closes their connections.
func (m *migration) checkRevokedStayRevoked(t *testing.T) {
	m.want(t, 0, "revoked dan", "user", "revoke", "dan", "--yes")
	m.want(t, 0, "removed", "room", "remove", "ops", "user00")
	bob := m.old.people["bob"]
	live, err := m.Dial(3, bob.Options(m.CA())...)
	if err != nil {
		t.Fatal(err)
	}
	m.old.user(t, "bob", "admin", "deleted")
	m.copyBuckets(t)
	m.must(t, m.doc.translate)
	d := m.report(t, 0, m.importArgs("--yes")...)
	output := map[string]string{}
	for _, i := range d.Items {
		output[i.Kind+" "+i.Name] = i.Outcome
	}
	for what, want := range map[string]string{"users dan": "kept", "members ops/user00": "kept", "users bob": "revoke", "members ops/bob": "already"} {
		if output[what] != want {
			t.Errorf("%s: %s, want %s", what, output[what], want)
		}
	}
	cluster.WaitFor(t, 5*time.Second, "bob to be thrown out", func() error {
		if live.IsConnected() {
			return fmt.Errorf("he is still connected")
		}
		return nil
	})
	for _, name := range []string{"dan", "bob"} {
		for i, v := range m.TryLoginOnAllNodes(m.old.people[name]) {
			if v != team.LoginDenied {
				t.Errorf("n%d answers %s: %s", i+1, name, v)
			}
		}
	}
	if u, _, _ := m.In(t).CurrentView().State().UserByHandle("bob"); u.Status != bus.Revoked {
		t.Errorf("bob is %s", u.Status)
	}
	m.old.user(t, "bob", "member", "active")
	m.copyBuckets(t)
	m.must(t, m.doc.translate)
	m.report(t, 0, m.importArgs("--yes")...)
	if u, _, _ := m.In(t).CurrentView().State().UserByHandle("bob"); u.Status != bus.Revoked {
		t.Errorf("bob came back: %s", u.Status)
	}
}

// checkRollback checks that clients can return to the old system by using its address again.
func (m *migration) checkRollback(t *testing.T) {
	for _, name := range []string{"alice", "bob", "carol"} {
		nc, err := m.old.connect(m.old.people[name])
		if err != nil {
			t.Errorf("%s does not get back in: %v", name, err)
			continue
		}
		if err := nc.Publish("chat.ops", []byte("back")); err != nil || nc.Flush() != nil || nc.LastError() != nil {
			t.Errorf("%s cannot talk in the old system: %v, %v", name, err, nc.LastError())
		}
		nc.Close()
	}
}
