package access_test

import (
	"encoding/json"
	"fmt"
	"iter"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

var listTime = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)

// service returns a machine user with a grant, a login token and a workload login for each account.
func service(k bus.UserKey, name string, accounts ...bus.AppAccount) record.User {
	var grants []record.AccountGrant
	var tokens []record.LoginToken
	var logins []bus.WorkloadLogin
	for _, account := range accounts {
		grants = append(grants, record.AccountGrant{Account: account, Mode: bus.AccountFull, GrantedBy: record.DirectActor})
		_, token := record.GenerateLoginToken()
		token.Account = account
		tokens = append(tokens, token)
		logins = append(logins, bus.WorkloadLogin{
			ID: token.ID, Name: string(account), Issuer: "k8s", Account: account, Claims: []bus.Claim{{Name: "sub", Value: name}},
		})
	}
	u := goodUser(k, bus.Handle(name))
	u.Machine = true
	return u.WithAccountGrants(grants).WithLoginTokens(tokens).WithWorkloadLogins(logins)
}

// userRecord returns u as the record that follows the newest one in table.
func userRecord(t testing.TB, table *access.Table, u record.User) stream.Record {
	t.Helper()
	value, err := json.Marshal(u)
	if err == nil {
		err = u.Validate()
	}
	if err != nil {
		t.Fatal(err)
	}
	_, newest, _ := table.Newest()
	return stream.Record{Key: u.Key.Hex(), Revision: newest + 1, Value: value}
}

// After any sequence of writes, the pages of each list add up to what a scan of all users gives, and an earlier State is
// unchanged.
func TestListsAgreeWithScans(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	accounts := []bus.AppAccount{"shop", "shop-eu", "stats"}
	keys := make([]bus.UserKey, 12)
	for i := range keys {
		keys[i] = newKey(t)
	}

	table := access.NewTable(access.Keep{})
	for range 100 {
		i := random.IntN(len(keys))
		granted := slices.DeleteFunc(slices.Clone(accounts), func(bus.AppAccount) bool { return random.IntN(2) == 0 })
		u := service(keys[i], fmt.Sprint("user", i), granted...)
		switch random.IntN(6) {
		case 0:
			u.Status, u.RevokedAt = bus.Revoked, &listTime
		case 1:
			u = u.WithAccountGrants(nil)
		case 2:
			for i := range u.AccountGrants() {
				u.AccountGrants()[i].ExpiresAt = new(listTime.Add(time.Duration(i-1) * time.Hour))
			}
		}
		r := userRecord(t, table, u)
		if random.IntN(10) == 0 {
			r.Value = []byte("{")
		}

		before := table
		table = table.Clone()
		table.Put(r)
		for _, account := range append(accounts, "") {
			checkLists(t, before.At(listTime, stream.NewestLevel), account)
			checkLists(t, table.At(listTime, stream.NewestLevel), account)
		}
	}
}

func checkLists(t *testing.T, s access.State, account bus.AppAccount) {
	t.Helper()
	var grants []bus.GrantInfo
	var tokens []bus.LoginTokenInfo
	var logins []bus.WorkloadInfo
	var named []bus.AppAccount
	for u := range access.UsersAfter(s, "") {
		named = append(named, access.AccountsNamedBy(u.User)...)
		for _, g := range access.GrantInfos(u.User, s.Now, access.CurrentGrants) {
			if u.Status != bus.Revoked && (account == "" || g.Account == account) {
				grants = append(grants, g)
			}
		}
		for _, token := range u.LoginTokens() {
			if account == "" || token.Account == account {
				tokens = append(tokens, access.TokenInfo(u.User, token, s.Now))
			}
		}
		for _, w := range u.WorkloadLogins() {
			if account == "" || w.Account == account {
				logins = append(logins, u.WorkloadInfo(w, s.Now))
			}
		}
	}

	wantPages(t, grants, func(p access.Page) ([]bus.GrantInfo, string, error) {
		return access.ListGrants(s, bus.GrantQuery{Account: account}, p)
	})
	wantPages(t, logins, func(p access.Page) ([]bus.WorkloadInfo, string, error) {
		return access.ListWorkloadLogins(s, bus.WorkloadQuery{Account: account}, p)
	})
	for _, prefix := range []string{"", "a"} {
		matching := slices.DeleteFunc(slices.Clone(tokens), func(t bus.LoginTokenInfo) bool { return !strings.HasPrefix(t.ID, prefix) })
		wantPages(t, matching, func(p access.Page) ([]bus.LoginTokenInfo, string, error) {
			return access.ListLoginTokens(s, bus.LoginTokenQuery{Account: account, ID: prefix}, p)
		})
	}

	if got := access.CountAccountUsers(s, account); account != "" && got != len(grants) {
		t.Fatalf("account %s has %d users, want %d", account, got, len(grants))
	}
	slices.Sort(named)
	if got, want := access.NamedAccounts(s), slices.Compact(named); !slices.Equal(got, want) {
		t.Fatalf("the accounts are %v, want %v", got, want)
	}
}

// wantPages fails unless small pages of list add up to want. None may be short or too long, except for the last.
func wantPages[T any](t *testing.T, want []T, list func(access.Page) ([]T, string, error)) {
	t.Helper()
	const maxRowsPerUser = 3
	var got []T
	for page := (access.Page{Size: 4}); ; {
		rows, next, err := list(page)
		if err != nil || len(rows) >= page.Size+maxRowsPerUser || (next != "" && len(rows) < page.Size) {
			t.Fatalf("a page has %d rows and the cursor %q: %v", len(rows), next, err)
		}
		got = append(got, rows...)
		if next == "" {
			break
		}
		page.After, _ = bus.ParseUserKey(next)
	}
	if len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
		t.Fatalf("the pages have %+v, want %+v", got, want)
	}
}

func keysOf(users iter.Seq[access.UserRevision]) (keys []string) {
	for u := range users {
		keys = append(keys, u.Key.Hex())
	}
	return keys
}

// A prefix gives the same users in the same order, whether few or many match.
func TestUsersWithPrefix(t *testing.T) {
	table := access.NewTable(access.Keep{})
	for i := range 2100 {
		table.Put(userRecord(t, table, goodUser(newKey(t), bus.Handle(fmt.Sprint("u", i)))))
	}
	table.Put(userRecord(t, table, goodUser(newKey(t), "other")))
	s := table.At(listTime, stream.NewestLevel)

	all := keysOf(access.UsersAfter(s, ""))
	for _, prefix := range []string{"", "u", "u20", "u7 ", "x"} {
		for _, after := range []string{"", all[len(all)/2]} {
			var want []string
			for u := range access.UsersAfter(s, after) {
				if strings.HasPrefix(string(u.Handle), prefix) {
					want = append(want, u.Key.Hex())
				}
			}
			if got := keysOf(access.UsersWithPrefix(s, prefix, after)); !slices.Equal(got, want) {
				t.Errorf("prefix %q after %q gives %d users, want %d in key order", prefix, after, len(got), len(want))
			}
		}
	}
}

func TestUsersWithKeys(t *testing.T) {
	table := access.NewTable(access.Keep{})
	first, second := newKey(t), newKey(t)
	for k, name := range map[bus.UserKey]bus.Handle{first: "ann", second: "ann", newKey(t): "anne"} {
		table.Put(userRecord(t, table, goodUser(k, name)))
	}

	got := keysOf(access.UsersWithKeys(table.At(listTime, stream.NewestLevel), []bus.UserKey{first, newKey(t), first}, ""))
	if want := slices.Sorted(slices.Values([]string{first.Hex(), second.Hex()})); !slices.Equal(got, want) {
		t.Errorf("got %v, want both keys of ann: %v", got, want)
	}
}

// BenchmarkLists measures the lists as a cluster grows. The account shop always has 50 users, and the others are spread
// over 50 more accounts.
func BenchmarkLists(b *testing.B) {
	const shopUsers = 50
	table := access.NewTable(access.Keep{})
	var keys []bus.UserKey
	for _, size := range []int{50, 5_000, 50_000} {
		for i := len(keys); i < size; i++ {
			account := bus.AppAccount("shop")
			if i >= shopUsers {
				account = bus.AppAccount(fmt.Sprint("team", i%50))
			}
			keys = append(keys, record.RandomPublicKey())
			table.Put(userRecord(b, table, service(keys[i], fmt.Sprintf("%s-%d", account, i), account)))
		}

		s := table.At(listTime, stream.NewestLevel)
		page := access.Page{Size: 500}
		laterPage := access.Page{After: bus.UserKey{0x80}, Size: 500}
		changed := userRecord(b, table, service(keys[0], "shop-0", "shop"))
		for _, c := range []struct {
			name string
			run  func()
		}{
			{"account-grants", func() { _, _, _ = access.ListGrants(s, bus.GrantQuery{Account: "shop"}, page) }},
			{"account-tokens", func() { _, _, _ = access.ListLoginTokens(s, bus.LoginTokenQuery{Account: "shop"}, page) }},
			{"account-workloads", func() { _, _, _ = access.ListWorkloadLogins(s, bus.WorkloadQuery{Account: "shop"}, page) }},
			{"account-count", func() { access.CountAccountUsers(s, "shop") }},
			{"all-counts", func() {
				for _, account := range access.NamedAccounts(s) {
					access.CountAccountUsers(s, account)
				}
			}},
			{"page-of-grants", func() { _, _, _ = access.ListGrants(s, bus.GrantQuery{}, laterPage) }},
			{"page-of-tokens", func() { _, _, _ = access.ListLoginTokens(s, bus.LoginTokenQuery{}, laterPage) }},
			{"users-by-prefix", func() { keysOf(access.UsersWithPrefix(s, "shop-1", "")) }},
			{"users-by-key", func() { keysOf(access.UsersWithKeys(s, keys[:20], "")) }},
			{"seen-by-one-user", func() { access.SeenBy(s, keys[0]) }},
			{"users-with-similar-name", func() { keysOf(access.CandidateUsers(s, bus.UserQuery{SimilarTo: "shpo-1"})) }},
			{"apply-record", func() { table.Clone().Put(changed) }},
		} {
			b.Run(fmt.Sprintf("%s/users=%d", c.name, size), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					c.run()
				}
			})
		}
	}
}
