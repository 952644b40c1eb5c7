package bench

import (
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file builds the clusters of BenchmarkScale.

// The account shop has the same users and streams at every size.
const (
	shopUsers   = 40
	shopStreams = 3
)

// clusterSize is the number of users, accounts and streams in a cluster.
type clusterSize struct {
	users, accounts, streams int
	isUneven                 bool // see seedUnevenUser
}

func parseClusterSize(text string) (s clusterSize, err error) {
	numbers, isUneven := strings.CutSuffix(text, ":uneven")
	s.isUneven = isUneven
	_, err = fmt.Sscanf(numbers, "%d:%d:%d", &s.users, &s.accounts, &s.streams)
	if err != nil || s.accounts < 2 || s.users < shopUsers+s.accounts || s.streams < shopStreams {
		return s, fmt.Errorf("invalid size %q: want USERS:ACCOUNTS:STREAMS[:uneven], with at least 2 accounts, of which the "+
			"first takes %d users and %d streams", text, shopUsers, shopStreams)
	}
	return s, nil
}

func (s clusterSize) String() string {
	text := fmt.Sprintf("%d users, %d accounts, %d streams", s.users, s.accounts, s.streams)
	if s.isUneven {
		text += ", uneven"
	}
	return text
}

// accountOf returns the account of the i-th user or stream, where the first inShop belong to shop. The others are spread
// evenly, except that an uneven cluster has four fifths of them in team1.
func (s clusterSize) accountOf(i, inShop int) bus.AppAccount {
	switch {
	case i < inShop:
		return "shop"
	case !s.isUneven:
		return s.team(i)
	case i%5 == 0:
		return s.team(i / 5)
	}
	return "team1"
}

// team returns one of the accounts other than shop, in turn as i grows.
func (s clusterSize) team(i int) bus.AppAccount {
	return bus.AppAccount(fmt.Sprint("team", 1+i%(s.accounts-1)))
}

// accountRows returns the accounts as rows of an inventory.
func (s clusterSize) accountRows() []string {
	limits := fmt.Sprintf(" disk=64MB memory=1MB streams=%d", s.streams)
	rows := []string{"shop" + limits}
	for i := range s.accounts - 1 {
		rows = append(rows, string(s.team(i))+limits)
	}
	return rows
}

func seededName(i int) bus.Handle { return bus.Handle(fmt.Sprintf("u%05d", i)) }

// scaleWorld is a cluster of a given size. The table of BenchmarkScale describes what its rows can rely on.
type scaleWorld struct {
	*world
	size          clusterSize
	isOlder       bool // it runs olderRelease
	dir           string
	actors        map[string]*scaleActor
	variables     map[string]string
	localPortBase int
}

// scaleActor is a user who runs rows.
type scaleActor struct {
	*team.Person
	client   *sdk.Client
	seedFile string
}

func newScaleWorld(t testing.TB, bin string, size clusterSize) *scaleWorld {
	w := &scaleWorld{
		world: newWorld(t, cluster.Options{Bin: bin, Accounts: size.accountRows()}), size: size, isOlder: bin != "",
		dir: cluster.TempDir(t), actors: map[string]*scaleActor{}, localPortBase: cluster.ReservePorts(t),
	}
	w.addActors()
	w.addOpsRoom()
	users := w.seedUsers()
	w.seedAuditLog(users)
	w.seedStreams(users)
	w.writeFiles()

	issuerKey := team.NewPerson(t, "issuer").Key()
	w.variables = map[string]string{
		"api": w.APIURL(1), "metrics": w.AdminURL(1, cluster.Membership) + "/metrics", "ca": w.CA(),
		"dir": w.dir, "cluster": w.Dir, "local": w.localDir(),
		"signer": team.PublicKey(t, w.Seed("ops")), "token": users[0].LoginTokens()[0].ID, "tokenStart": users[0].LoginTokens()[0].ID[:3],
		"userKey": users[0].Key.NKey(), "issuerKey": base64.RawURLEncoding.EncodeToString(issuerKey[:]),
	}
	return w
}

func (w *scaleWorld) addActors() {
	w.WriteAdminSeed(w.Admin)
	for _, p := range []*team.Person{w.Admin, w.AddUser("owner"), w.AddUser("ann"), w.AddUser("bob")} {
		w.actors[p.Name] = &scaleActor{p, w.SDK(w.T, p), p.SeedFile(w.T)}
	}

	for name, rights := range map[string]bus.AccountRights{
		"owner": {Mode: bus.AccountFull, Owner: !w.isOlder}, "admin": {Mode: bus.AccountFull},
	} {
		w.MustSetUp("grant shop to "+name, func(ctx context.Context) error {
			return errorOf(w.actors["admin"].client.GrantAccount(ctx, "shop", name, bus.GrantChange{Rights: &rights}))
		})
	}
}

// addOpsRoom creates the durable room ops with a message, in which ann answers requests on the topic echo.
func (w *scaleWorld) addOpsRoom() {
	ctx, ann := w.T.Context(), w.actors["ann"].Person
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	w.Join("ops", ann, bus.Writer)

	room := w.OpenRoom(w.T, ann, "ops")
	team.NoError(w.T, errorOf(room.Publish(ctx, "news", []byte("hello"))))
	team.NoError(w.T, errorOf(room.SubscribeRequests(ctx, sdk.ResponderOptions{Topic: "echo"}, func(m sdk.Message) {
		_ = room.Reply(ctx, m, m.Data) // the row that sent the request fails
	})))
}

// writeFiles writes accounts.env and first.yaml, which give an empty cluster the accounts and as many users as this one.
func (w *scaleWorld) writeFiles() {
	var accounts, access strings.Builder
	for i, row := range w.size.accountRows() {
		fmt.Fprintf(&accounts, "ACCOUNT_%d=%q\n", i+1, row)
	}

	usersByAccount := map[bus.AppAccount][]bus.Handle{}
	access.WriteString("version: 3\nusers:\n")
	for i := range w.size.users {
		fmt.Fprintf(&access, "  %s: {generate_key: true, machine: true}\n", seededName(i))
		account := w.size.accountOf(i, shopUsers)
		usersByAccount[account] = append(usersByAccount[account], seededName(i))
	}
	access.WriteString("accounts:\n")
	for account, users := range usersByAccount {
		fmt.Fprintf(&access, "  %s:\n    users:\n", account)
		for _, name := range users {
			fmt.Fprintf(&access, "      %s: full\n", name)
		}
	}

	team.NoError(w.T, os.WriteFile(filepath.Join(w.dir, "accounts.env"), []byte(accounts.String()), 0o600))
	team.NoError(w.T, os.WriteFile(filepath.Join(w.dir, "first.yaml"), []byte(access.String()), 0o600))
}
