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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// tokenName is the name of the tokens that this package creates, by which a later run recognizes them.
const tokenName = "migrate"

// Cluster is what Issue needs of a cluster.
type Cluster interface {
	UsersByKey(ctx context.Context, keys []bus.UserKey) ([]bus.UserInfo, error)
	Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error)
	FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error)
	CreateLoginToken(ctx context.Context, user string, n bus.NewLoginToken) (bus.LoginTokenCreated, error)
	RevokeLoginToken(ctx context.Context, id string) (bus.Change, error)
}

// Options say where the tokens go, and how long they last.
type Options struct {
	Dir     string
	TTL     time.Duration // 0: they do not expire
	Timeout time.Duration // for each request
}

// Login describes how a migrated application logs in to one account.
type Login struct {
	Handle  bus.Handle     `json:"handle"`
	Account bus.AppAccount `json:"app_account"`
	NKey    string         `json:"nkey,omitempty" doc:"The application's public key, if it logs in with that instead of a token."`

	TokenID string `json:"token_id,omitempty"`
	File    string `json:"file,omitempty" doc:"The file that contains the token. Empty if an earlier run created the token, and its file is no longer in the directory."`
	IsNew   bool   `json:"new" doc:"True if this run created the token."`

	ExpiresAt *time.Time `json:"expires_at"` // of the token
}

type issuer struct {
	Options
	cluster   Cluster
	users     map[bus.Handle][]bus.UserInfo // a username has several records after a key rotation
	isGranted map[userInAccount]bool
	tokens    map[userInAccount][]bus.LoginTokenInfo
}

type userInAccount struct {
	user    bus.Handle
	account bus.AppAccount
}

// Issue returns the logins of the machine users in f, and creates the tokens that are missing. It never replaces a file
// or revokes a token from an earlier run, because an application may be using it.
func Issue(ctx context.Context, cluster Cluster, f accessfile.File, o Options) ([]Login, error) {
	i := &issuer{
		Options: o, cluster: cluster, users: map[bus.Handle][]bus.UserInfo{},
		isGranted: map[userInAccount]bool{}, tokens: map[userInAccount][]bus.LoginTokenInfo{},
	}
	if err := i.readState(ctx, f); err != nil {
		return nil, err
	}

	// Check all entries first, so that nothing is created if the access file hasn't been applied.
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

// readState fetches the grants and login tokens of the accounts in f, and the users whom both f and those grants list.
func (i *issuer) readState(ctx context.Context, f accessfile.File) error {
	ctx, cancel := context.WithTimeout(ctx, i.Timeout)
	defer cancel()

	var keys []bus.UserKey
	for account, entry := range f.Accounts {
		grants, err := i.cluster.Grants(ctx, bus.GrantQuery{Account: account})
		if err != nil {
			return err
		}
		for _, g := range grants {
			if _, isInFile := entry.Users[g.Handle]; !isInFile {
				continue
			}
			key, err := bus.ParseUserKey(g.NKey)
			if err != nil {
				return err
			}
			keys = append(keys, key)
			i.isGranted[userInAccount{g.Handle, account}] = true
		}

		tokens, err := i.cluster.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account})
		if err != nil {
			return err
		}
		for _, t := range tokens {
			holder := userInAccount{t.Handle, account}
			i.tokens[holder] = append(i.tokens[holder], t)
		}
	}

	users, err := i.cluster.UsersByKey(ctx, keys)
	for _, u := range users {
		i.users[u.Handle] = append(i.users[u.Handle], u)
	}
	return err
}

// findLogins returns a Login for each account of each active machine user in f. Those that need a new token have IsNew
// set. It fails if f hasn't been applied to the cluster, or if an existing token file is unusable.
func (i *issuer) findLogins(f accessfile.File) ([]Login, error) {
	logins := []Login{}
	for _, account := range slices.Sorted(maps.Keys(f.Accounts)) {
		for _, username := range slices.Sorted(maps.Keys(f.Accounts[account].Users)) {
			entry := f.Users[username]
			isMachine := entry.Machine != nil && *entry.Machine
			hasLogin := entry.GenerateKey || entry.Key != ""
			if !isMachine || !hasLogin || entry.Status == bus.Revoked || entry.Status == bus.Suspended {
				continue
			}

			// A user with a key of its own needs no token. A key that unibus generated, which an exported file lists
			// too, doesn't count.
			login := Login{Handle: username, Account: account}
			if key, err := bus.ParseUserKey(entry.Key); err == nil && !accessfile.IsGeneratedKey(key) {
				login.NKey = key.NKey()
			}

			if err := i.checkApplied(f, login); err != nil {
				return nil, err
			}
			if login.NKey == "" {
				if err := i.findToken(&login, filepath.Join(i.Dir, fileName(f, login))); err != nil {
					return nil, err
				}
			}
			logins = append(logins, login)
		}
	}

	if len(logins) == 0 {
		return nil, bus.E(bus.Invalid, "the access file doesn't give any machine user access to an account").WithHint("pass the access.yaml that unibusctl migrate " +
			"plan wrote to its --out directory")
	}
	return logins, nil
}

// fileName returns the name of a token's file. It includes the account only if the machine user has several accounts.
func fileName(f accessfile.File, l Login) string {
	for name, account := range f.Accounts {
		if _, isGranted := account.Users[l.Handle]; isGranted && name != l.Account {
			return string(l.Handle) + "." + string(l.Account) + ".token"
		}
	}
	return string(l.Handle) + ".token"
}

// checkApplied returns an error unless the migration's access file has been applied for login: its machine user and
// that user's grant must exist in the cluster. An unrelated user who happens to have the same username doesn't count,
// and so can't get the token.
func (i *issuer) checkApplied(file accessfile.File, login Login) error {
	exists := slices.ContainsFunc(i.users[login.Handle], func(u bus.UserInfo) bool {
		isActiveMachine := u.Status != bus.Revoked && u.Machine

		// A login that brings its own nkey gets no token, so its key isn't checked. Any other user must have a key that
		// unibus generated. Such a key shows which migrated installation it was made for, and IsNamesake is true if
		// that was another one.
		return isActiveMachine && (login.NKey != "" || accessfile.IsGeneratedKey(u.SignPub)) && !file.IsNamesake(u)
	})

	if !exists || !i.isGranted[userInAccount{login.Handle, login.Account}] {
		return bus.E(bus.Conflict, "no token was created: the access file has not been fully applied. Its machine user %s, "+
			"or that user's grant for account %s, doesn't exist in the cluster yet", login.Handle, login.Account).
			WithHint("unibusctl apply FILE --yes")
	}
	return nil
}

// findToken works out whether login already has a token from an earlier run, and fills in its fields accordingly. path
// is where its token file belongs.
//   - No file, and no valid token from an earlier run: login is marked as needing a new token.
//   - No file, but such a token exists: login gets that token's details, and no file.
//   - The file holds a valid token for login: that token is kept.
//   - The file holds anything else: findToken returns an error.
func (i *issuer) findToken(login *Login, path string) error {
	// Ended is empty for a valid token, and otherwise says why it is no longer valid.
	tokens := i.tokens[userInAccount{login.Handle, login.Account}]
	validTokens := slices.DeleteFunc(slices.Clone(tokens), func(t bus.LoginTokenInfo) bool { return t.Ended != "" })

	// Look for the file's token among all of the login's tokens, valid or not. The switch below handles readErr.
	text, readErr := userfile.ReadText(path)
	fileTokenID, _ := bus.LoginTokenID(strings.TrimSpace(string(text))) // empty if the file is missing or has no token
	fileTokenIndex := slices.IndexFunc(tokens, func(t bus.LoginTokenInfo) bool { return t.ID == fileTokenID })

	// The tokens that this command creates are all named tokenName, which identifies one from an earlier run.
	switch earlierValidIndex := slices.IndexFunc(validTokens, func(t bus.LoginTokenInfo) bool { return t.Name == tokenName }); {
	case errors.Is(readErr, fs.ErrNotExist) && earlierValidIndex >= 0: // the token's file is elsewhere, so login.File stays empty
		login.TokenID = validTokens[earlierValidIndex].ID
		login.ExpiresAt = validTokens[earlierValidIndex].ExpiresAt
	case errors.Is(readErr, fs.ErrNotExist):
		login.File = path
		login.IsNew = true
	case readErr != nil:
		return bus.E(bus.Invalid, "no token was created: %w", readErr)
	case fileTokenIndex >= 0 && tokens[fileTokenIndex].Ended == "": // the file's token is still valid
		login.File = path
		login.TokenID = fileTokenID
		login.ExpiresAt = tokens[fileTokenIndex].ExpiresAt
	case fileTokenIndex >= 0: // the file's token has ended
		return bus.E(bus.Conflict, "no token was created: file %s already exists, and contains a token that is no longer valid (%s)",
			path, tokens[fileTokenIndex].Ended).
			WithHint("for a new token, remove the file, or choose another --out")
	default:
		return bus.E(bus.Conflict, "no token was created: file %s exists, but has no valid token for user %s in this cluster", path, login.Handle).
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
	if localfile.Exists(ignore) {
		return nil
	}
	return localfile.Create(ignore, []byte("*.token\n"), 0o644)
}

// create creates the token for l, and writes it to l.File. It finishes even if ctx is canceled, so that no token is
// left whose secret nobody has. If the file can't be written, it revokes the token.
func (i *issuer) create(ctx context.Context, l *Login) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), i.Timeout)
	defer cancel()

	request := bus.NewLoginToken{Account: l.Account, Name: tokenName, TTL: i.TTL, Permanent: i.TTL == 0}
	created, err := i.cluster.CreateLoginToken(ctx, string(l.Handle), request)
	if err != nil {
		return bus.E(bus.CodeOf(err), "cannot create a login token for user %s: %w", l.Handle, err).
			WithHint("run the same command again; it keeps the tokens that were already created")
	}

	writeErr := localfile.Create(l.File, []byte(created.Token+"\n"), 0o600)
	if writeErr == nil {
		l.TokenID = created.ID
		l.ExpiresAt = created.ExpiresAt
		return nil
	}

	if _, err := i.cluster.RevokeLoginToken(ctx, created.ID); err != nil {
		return bus.E(bus.Invalid, "the token for user %s was created, but its secret is lost: %w", l.Handle, writeErr).
			WithHint("unibusctl token revoke %s", created.ID)
	}
	return bus.E(bus.Invalid, "the token for user %s cannot be written to its file, so it was revoked: %w", l.Handle, writeErr)
}
