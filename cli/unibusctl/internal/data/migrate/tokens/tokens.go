// Package tokens creates login tokens for migrated applications. The migration's access file (a YAML list of users and
// permissions) has a machine user for each application. Each machine user that has no key of its own gets a token,
// which is saved in a separate file that only its owner can read.
package tokens

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/term"
)

// tokenName marks the tokens of this package, so that a second run knows them.
const tokenName = "migrate"

// Cluster is what Issue needs of a cluster.
type Cluster interface {
	AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error)
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	LoginTokens(ctx context.Context, user string) ([]bus.LoginTokenInfo, error)
	CreateLoginToken(ctx context.Context, user string, n bus.NewLoginToken) (bus.LoginTokenCreated, error)
	RevokeLoginToken(ctx context.Context, id string) (bus.Change, error)
}

// Options say where the tokens go, and how long they last.
type Options struct {
	Dir     string
	TTL     time.Duration // 0: they do not expire
	Timeout time.Duration // for each request
}

// Login is how a program logs in to one account.
type Login struct {
	Handle  bus.Handle     `json:"handle"`
	Account bus.AppAccount `json:"app_account"`
	NKey    string         `json:"nkey,omitempty"` // set if it has its own key; then it needs no token

	TokenID string `json:"token_id,omitempty"`
	File    string `json:"file,omitempty"` // empty if an earlier run has created the token, and its file is not in the directory
	IsNew   bool   `json:"new"`

	ExpiresAt *time.Time `json:"expires_at"` // of the token
}

type issuer struct {
	Options
	cluster Cluster
	users   []bus.UserInfo
	grants  []bus.GrantInfo
	tokens  []bus.LoginTokenInfo
}

// Issue returns the logins of the file's machines, and creates the tokens that are missing. It replaces no file and revokes no token
// of an earlier run, because a program may use it. It first checks all entries, and so creates nothing for a file that is not applied.
func Issue(ctx context.Context, cluster Cluster, f access.File, o Options) ([]Login, error) {
	i := &issuer{Options: o, cluster: cluster}
	if err := i.readState(ctx); err != nil {
		return nil, err
	}
	logins, err := i.findLogins(f)
	if err != nil {
		return nil, err
	}
	for n := range logins {
		if l := &logins[n]; l.IsNew {
			if err := errors.Join(ctx.Err(), i.prepareDir()); err != nil {
				return nil, err
			}
			if err := i.create(ctx, l); err != nil {
				return nil, err
			}
		}
	}
	return logins, nil
}

func (i *issuer) readState(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, i.Timeout)
	defer cancel()
	if i.users, err = i.cluster.AllUsers(ctx, bus.UserQuery{}); err != nil {
		return err
	}
	if i.grants, err = i.cluster.Grants(ctx, bus.GrantQuery{}); err != nil {
		return err
	}
	i.tokens, err = i.cluster.LoginTokens(ctx, "")
	return err
}

func (i *issuer) findLogins(f access.File) ([]Login, error) {
	logins := []Login{}
	for _, account := range slices.Sorted(maps.Keys(f.Accounts)) {
		for _, h := range slices.Sorted(maps.Keys(f.Accounts[account].Users)) {
			entry := f.Users[h]
			isMachine := entry.Machine != nil && *entry.Machine
			hasLogin := entry.GenerateKey || entry.Key != ""
			if !isMachine || !hasLogin || entry.Status == bus.Revoked || entry.Status == bus.Suspended {
				continue
			}
			l := Login{Handle: h, Account: account}
			if key, err := bus.ParseUserKey(entry.Key); err == nil && !access.IsGeneratedKey(key) { // an export has generated keys too
				l.NKey = key.NKey()
			}
			if err := i.checkApplied(f, l); err != nil {
				return nil, err
			}
			if l.NKey == "" {
				if err := i.findToken(&l, filepath.Join(i.Dir, fileName(f, l))); err != nil {
					return nil, err
				}
			}
			logins = append(logins, l)
		}
	}
	if len(logins) == 0 {
		return nil, bus.E(bus.Invalid, "the access file doesn't give any machine user access to an account").WithHint("pass the access.yaml that unibusctl migrate " +
			"plan wrote to its --out directory")
	}
	return logins, nil
}

// fileName returns the name of a token's file. It includes the account only if the machine has several accounts.
func fileName(f access.File, l Login) string {
	for name, account := range f.Accounts {
		if _, isGranted := account.Users[l.Handle]; isGranted && name != l.Account {
			return string(l.Handle) + "." + string(l.Account) + ".token"
		}
	}
	return string(l.Handle) + ".token"
}

// checkApplied returns an error unless the cluster has the machine of l and its grant. It also keeps another user with the same handle
// from getting a token that was meant for that machine.
func (i *issuer) checkApplied(f access.File, l Login) error {
	exists := slices.ContainsFunc(i.users, func(u bus.UserInfo) bool {
		isCandidate := u.Handle == l.Handle && u.Status != bus.Revoked && u.Machine
		return isCandidate && (l.NKey != "" || access.IsGeneratedKey(u.SignPub)) && !f.IsNamesake(u)
	})
	if !exists || !slices.ContainsFunc(i.grants, func(g bus.GrantInfo) bool { return g.Handle == l.Handle && g.Account == l.Account }) {
		return bus.E(bus.Conflict, "no token was created: the access file has not been fully applied. Its machine user %s, "+
			"or that user's grant for account %s, doesn't exist in the cluster yet", l.Handle, l.Account).
			WithHint("unibusctl apply FILE --yes")
	}
	return nil
}

// findToken fills in the token of an earlier run, or marks l as new.
func (i *issuer) findToken(l *Login, path string) error {
	valid := slices.DeleteFunc(slices.Clone(i.tokens), func(t bus.LoginTokenInfo) bool {
		return t.Handle != l.Handle || t.Account != l.Account || t.Ended != ""
	})
	text, err := bus.ReadText(path)
	id, _ := bus.LoginTokenID(strings.TrimSpace(string(text)))
	inFile := slices.IndexFunc(i.tokens, func(t bus.LoginTokenInfo) bool { return t.ID == id && t.Handle == l.Handle && t.Account == l.Account })
	switch earlier := slices.IndexFunc(valid, func(t bus.LoginTokenInfo) bool { return t.Name == tokenName }); {
	case errors.Is(err, fs.ErrNotExist) && earlier >= 0:
		l.TokenID = valid[earlier].ID
		l.ExpiresAt = valid[earlier].ExpiresAt
	case errors.Is(err, fs.ErrNotExist):
		l.File = path
		l.IsNew = true
	case err != nil:
		return bus.E(bus.Invalid, "no token was created: %w", err)
	case inFile >= 0 && i.tokens[inFile].Ended == "":
		l.File = path
		l.TokenID = id
		l.ExpiresAt = i.tokens[inFile].ExpiresAt
	case inFile >= 0:
		return bus.E(bus.Conflict, "no token was created: file %s already exists, and contains a token that is no longer valid (%s)",
			path, i.tokens[inFile].Ended).
			WithHint("for a new token, remove the file, or choose another --out")
	default:
		return bus.E(bus.Conflict, "no token was created: file %s exists, but has no valid token for user %s in this cluster", path, l.Handle).
			WithHint("move the file elsewhere, or choose another --out")
	}
	return nil
}

// prepareDir creates the directory of the tokens. It also keeps them out of Git, because the directory of a plan is
// meant to be committed.
func (i *issuer) prepareDir() error {
	if err := os.MkdirAll(i.Dir, 0o700); err != nil {
		return bus.E(bus.Invalid, "%w", err)
	}
	ignore := filepath.Join(i.Dir, ".gitignore")
	if term.Exists(ignore) {
		return nil
	}
	return term.WriteFile(ignore, []byte("*.token\n"), 0o644, false)
}

// create creates the token of l, and writes its file. It finishes even after an interruption, so that no token is
// left whose secret nobody has.
func (i *issuer) create(ctx context.Context, l *Login) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), i.Timeout)
	defer cancel()
	wanted := bus.NewLoginToken{Account: l.Account, Name: tokenName, TTL: i.TTL, Permanent: i.TTL == 0}
	created, err := i.cluster.CreateLoginToken(ctx, string(l.Handle), wanted)
	if err != nil {
		return bus.E(bus.CodeOf(err), "cannot create a login token for user %s: %w", l.Handle, err).
			WithHint("run the same command again; it keeps the tokens that were already created")
	}
	cause := term.WriteFile(l.File, []byte(created.Token+"\n"), 0o600, false)
	if cause == nil {
		l.TokenID = created.ID
		l.ExpiresAt = created.ExpiresAt
		return nil
	}
	if _, err := i.cluster.RevokeLoginToken(ctx, created.ID); err != nil {
		return bus.E(bus.Invalid, "the token for user %s was created, but its secret is lost: %w", l.Handle, cause).
			WithHint("unibusctl token revoke %s", created.ID)
	}
	return bus.E(bus.Invalid, "the token for user %s cannot be written to its file, so it was revoked: %w", l.Handle, cause)
}
