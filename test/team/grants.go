package team

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
)

// GrantWorld is a cluster with the application account "shop", to which the single sign-on group "dev" has access.
type GrantWorld struct {
	*World
	T *testing.T
}

// Want runs unibusctl with the space-separated arguments in line, and returns its stdout. It fails the test unless the
// exit code is code and the output contains each of words.
func (w GrantWorld) Want(code int, line string, words ...string) string {
	w.T.Helper()
	r := RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
	isMissing := func(word string) bool { return !strings.Contains(r.Stdout+r.Stderr, word) }
	if r.Code != code || slices.ContainsFunc(words, isMissing) {
		w.T.Fatalf("unibusctl %s: want exit code %d and %q: %+v", line, code, words, r)
	}
	return r.Stdout
}

// WriteFile writes a temporary file, and returns its path.
func (w GrantWorld) WriteFile(text string) string {
	w.T.Helper()
	file := filepath.Join(w.T.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
	return file
}

// SetUpGroups configures single sign-on with two groups: "dev" has full access to the account "shop", and "staff" has
// none. Sessions last a day. The identity provider is a stub, because SignIn creates the tokens itself.
func (w GrantWorld) SetUpGroups() {
	w.T.Helper()
	provider := httptest.NewServer(http.NotFoundHandler())
	w.T.Cleanup(provider.Close)

	full := []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}}
	w.Must(change.SetSSO(w.T.Context(), w.Store, bus.SSOSettings{
		Issuer: provider.URL, Client: "unibus", Lasts: 86400, SignIn: 86400,
		Groups: []bus.SSOGroup{{Group: "dev", Rooms: []bus.InvitedRoom{}, Accounts: full}, {Group: "staff", Rooms: []bus.InvitedRoom{}}},
	}))
}

// Issuer returns the issuer of single sign-on.
func (w GrantWorld) Issuer() string {
	sso, _ := access.SSO(w.View.State())
	return sso.Issuer
}

// SignIn signs p in with the given groups, as a node does after it has verified the identity provider's token.
func (w GrantWorld) SignIn(p *Person, groups ...string) {
	w.T.Helper()
	token := access.Token{Issuer: w.Issuer(), Client: "unibus", Subject: p.Name, Name: p.Name, At: time.Now(), SignedIn: time.Now(), Groups: groups}
	w.Must(change.SignIn(w.T.Context(), w.Store, token, p.Key(), "" /* handle */, false /* replace */))
}

// AddMember adds a user who has signed in with the groups dev and staff.
func (w GrantWorld) AddMember(name string) *Person {
	w.T.Helper()
	p := w.AddUser(name)
	w.SignIn(p, "dev", "staff")
	return p
}

// KeyOfPerson logs in with a person's nkey.
func KeyOfPerson(p *Person) nats.Option { return nats.Nkey(p.Key().NKey(), p.Sign) }

// WaitForRights waits until the subjects in ShopSubjects that a login may publish to are exactly want, separated by
// spaces. If want is "refused", it waits until the login is rejected.
func (w GrantWorld) WaitForRights(key nats.Option, want string) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, fmt.Sprintf("the rights to be %q", want), func() error {
		got, err := w.tryPublishing(key)
		if err == nil && got != want {
			err = fmt.Errorf("they are %q", got)
		}
		return err
	})
}

// ShopSubjects are the subjects that WaitForRights tries.
const ShopSubjects = "orders.new orders.cancel payments.new"

// tryPublishing logs in to the account "shop" with key, and publishes to each of ShopSubjects. It returns the subjects
// that were allowed, separated by spaces, or "refused" if the login was rejected.
func (w GrantWorld) tryPublishing(key nats.Option) (string, error) {
	nc, err := w.Dial(1, key, nats.Token("APP_shop"), nats.NoReconnect(),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if errors.Is(err, nats.ErrAuthorization) {
		return "refused", nil
	} else if err != nil {
		return "", err
	}
	defer nc.Close()

	var allowed []string
	for subject := range strings.FieldsSeq(ShopSubjects) {
		if err := errors.Join(nc.Publish(subject, nil), nc.Flush()); err != nil {
			return "", err
		}

		// After the flush, a denied publish shows up as a permissions error that quotes the subject.
		if !strings.Contains(fmt.Sprint(nc.LastError()), subject) {
			allowed = append(allowed, subject)
		}
	}
	return strings.Join(allowed, " "), nil
}
