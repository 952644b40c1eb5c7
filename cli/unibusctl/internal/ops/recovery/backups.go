package recovery

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file chooses among the backups of a Catalog.

// Trust says which backups are those of the cluster.
type Trust struct {
	Signers []string
	Keys    []age.Identity
	Origin  string // where the keys are from, for messages
}

// Trust returns the keys that sign and read the cluster's backups.
func (f *File) Trust() Trust {
	signers := signersOf(func(name string) []byte { return f.Secrets[name] })
	return Trust{Signers: signers, Keys: f.Secrets.BackupKeys(), Origin: "the recovery file"}
}

// SignersIn returns the keys in a directory of secrets that sign backups: the operator's, and that of the nodes.
func SignersIn(secrets string) []string {
	return signersOf(func(name string) []byte {
		seed, _ := bus.ReadFile(filepath.Join(secrets, name), bus.MaxFileSize) // a key that cannot be read vouches for nothing
		return seed
	})
}

func signersOf(read func(name string) []byte) (signers []string) {
	for _, k := range nodeconf.Keys() {
		if k.Name != "ops" && k.Name != "membership-ctrl" {
			continue
		}
		for _, name := range generations(k.File()) {
			if public, err := k.Public(bus.NormalizeText(read(name))); err == nil {
				signers = append(signers, public)
			}
		}
	}
	return signers
}

func (t Trust) open(ctx context.Context, c *Candidate) (*backup.Restorable, error) {
	if c.fetchErr != nil {
		return nil, c.fetchErr
	}
	if c.Signer == "" {
		return nil, bus.E(bus.Invalid, "%s cannot be read, or is not a backup", c)
	}
	if !slices.Contains(t.Signers, c.Signer) {
		return nil, bus.E(bus.Invalid, "%s is not signed by a key of %s; it claims to be signed by %s",
			c, t.Origin, term.Quote(c.Signer)).WithHint(signerHint)
	}
	f, err := backup.Open(ctx, c.path, c.Signer)
	if err != nil {
		return nil, c.refusal(err)
	}
	r, err := backup.Read(ctx, c.Name, f, t.Keys)
	if err != nil {
		f.Close()
		return nil, c.refusal(err)
	}
	return r, nil
}

// check opens a backup, and shows the progress of that.
func (c *Catalog) check(ctx context.Context, b *Candidate) (*backup.Restorable, error) {
	r, err := c.Trust.open(longwork.WithLog(ctx, c.Console.Infof), b)
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return r, nil
}

const signerHint = "only if you know that the signing key used to belong to this cluster, accept it with --signer KEY"

// refusal names the backup in place of its temporary file.
func (c *Candidate) refusal(err error) error {
	return bus.E(bus.Invalid, "%s", strings.ReplaceAll(err.Error(), c.path, c.String()))
}

// Choice is an open backup, with the reasons against all newer ones.
type Choice struct {
	*backup.Restorable
	Full       *Candidate // gives the messages
	Access     *Candidate // gives the users and their rights
	PassedOver []Rejection
}

// Rejection is a backup that was not chosen.
type Rejection struct {
	*Candidate
	Err     error  // why it cannot be used at all
	Lacks   string // or else
	Holds   string
	Similar string // a name in it for which the wanted one may be a typing error
}

func (r Rejection) String() string {
	if r.Err != nil {
		return r.Err.Error()
	}
	return fmt.Sprintf("%s of %s: %s%s", r.Name, term.FormatTime(&r.CreatedAt), r.Lacks, r.suggest())
}

func (r Rejection) suggest() string {
	if r.Similar == "" {
		return ""
	}
	return "; did you mean " + r.Similar + "?"
}

// maxSearched keeps a mistyped name from fetching the backups of months.
const maxSearched = 12

// maxWithSimilar ends the search sooner if a typing error is likely. It is the backups of one day, because a deleted stream may have
// had a sibling with a similar name.
const maxWithSimilar = 3

// Choose opens the newest correctly signed backup that has all that is wanted. It warns of each newer one. A backup that is dated in
// the future could be of any age, so it is only used if there is no other.
func (c *Catalog) Choose(ctx context.Context, wanted backup.Wanted) (choice Choice, err error) {
	c.warnOfFutureDates()
	wantsAll := wanted == backup.Wanted{}
	isLeft := func(b *Candidate) bool {
		return b.Kind != State && !slices.ContainsFunc(choice.PassedOver, func(r Rejection) bool {
			// A node that is down for long leaves many incomplete backups. The newest stands for all.
			isAlike := r.Name == b.Name || (wantsAll && r.Kind == Incomplete && b.Kind == Incomplete)
			return r.Candidate == b || (r.Err == nil && isAlike)
		})
	}
	withSimilar := 0
	for range maxSearched {
		b := c.fetchNewest(ctx, func(b *Candidate) bool { return isLeft(b) && !c.IsInFuture(b) })
		if b == nil {
			b = c.fetchNewest(ctx, isLeft)
		}
		if b == nil || ctx.Err() != nil {
			break
		}
		r, rejection := c.examine(ctx, b, wanted)
		if r != nil {
			return Choice{Restorable: r, Full: b, Access: b, PassedOver: choice.PassedOver}, nil
		}
		if ctx.Err() != nil {
			break
		}
		choice.PassedOver = append(choice.PassedOver, rejection)
		// A broken link says nothing about a backup, and must not cost its messages.
		hasOtherCopy := slices.ContainsFunc(c.List, func(other *Candidate) bool { return other.Name == b.Name && isLeft(other) })
		if b.fetchErr != nil && !hasOtherCopy {
			return choice, b.fetchErr
		}
		c.Console.WarnAlways("an unusable backup was passed over: %s", rejection)
		b.release()
		if rejection.Similar != "" {
			withSimilar++
		}
		if withSimilar == maxWithSimilar {
			break
		}
	}
	return choice, cmp.Or(ctx.Err(), c.noChoiceError(choice.PassedOver))
}

// FutureDated returns the names of the backups that are dated in the future.
func (c *Catalog) FutureDated() (names []string) {
	for _, b := range c.List {
		if c.IsInFuture(b) {
			names = append(names, b.Name)
		}
	}
	return slices.Compact(names)
}

func (c *Catalog) warnOfFutureDates() {
	if names := c.FutureDated(); len(names) > 0 {
		c.Console.WarnAlways("these backups are dated in the future, so their dates can't be trusted: %s. Check this host's clock. "+
			"If it is correct, the nodes' clocks were ahead.", term.JoinFirst(names, 3, len(names)))
	}
}

func (c *Catalog) examine(ctx context.Context, b *Candidate, wanted backup.Wanted) (*backup.Restorable, Rejection) {
	r, err := c.check(ctx, b)
	if err != nil {
		return nil, Rejection{Candidate: b, Err: err}
	}
	lacks := r.Lacks(wanted)
	if b.Kind == Incomplete && wanted == (backup.Wanted{}) {
		lacks = cmp.Or(lacks, "it is named as incomplete")
	}
	if lacks == "" {
		return r, Rejection{}
	}
	defer r.Close()
	return nil, Rejection{Candidate: b, Lacks: lacks, Holds: r.Count(wanted), Similar: r.FindSimilar(wanted)}
}

func isUsable(r Rejection) bool { return r.Err == nil }

func (c *Catalog) describeEmpty() string {
	switch len(c.searched) {
	case 0:
		return "no backups could be listed"
	case 1:
		return c.searched[0] + " has no full backup"
	}
	return strings.Join(c.searched, ", ") + " have no full backup"
}

func (c *Catalog) noChoiceError(passedOver []Rejection) error {
	switch {
	case len(passedOver) == 0:
		return bus.E(bus.NotFound, "%s", c.describeEmpty()).WithHint("specify where the backups are stored with --backups")
	case !slices.ContainsFunc(passedOver, isUsable):
		return passedOver[0].Err
	}
	oldest := passedOver[len(passedOver)-1]
	suggestion := ""
	for _, r := range passedOver {
		suggestion = cmp.Or(suggestion, r.suggest())
	}
	return bus.E(bus.NotFound, "cannot find what you asked to restore: no backup since %s has all of that%s",
		term.FormatTime(&oldest.CreatedAt), suggestion).
		WithHint("check the spelling, or specify an older or incomplete backup by name. To list the backups: %s", c.ListCommand())
}

// Open opens a file of this machine, or else the first good copy of the backup with this name.
func (c *Catalog) Open(ctx context.Context, name string) (Choice, error) {
	if term.Exists(name) {
		b, err := readCandidate(name)
		if err != nil {
			return Choice{}, err
		}
		r, err := c.check(ctx, b)
		return Choice{Restorable: r, Full: b, Access: b}, err
	}
	var failure error = bus.E(bus.NotFound, "there is no backup %s", name).WithHint("%s", c.ListCommand())
	var tried []*Candidate
	for {
		b := c.fetchNewest(ctx, func(b *Candidate) bool { return b.hasName(name) && !slices.Contains(tried, b) })
		if b == nil {
			return Choice{}, failure
		}
		if len(tried) > 0 {
			c.Console.WarnAlways("passed over: %v", failure)
		}
		r, err := c.check(ctx, b)
		if err == nil || ctx.Err() != nil {
			return Choice{Restorable: r, Full: b, Access: b}, err
		}
		failure = err
		tried = append(tried, b)
	}
}

// ChooseForCluster chooses the backups from which to rebuild a lost cluster. It opens the named backup, or the newest complete one,
// or else the newest incomplete one, and gives it the newest users and permissions of any backup. Its hints suggest
// --ignore-backup, so the calling command must have that flag.
func (c *Catalog) ChooseForCluster(ctx context.Context, name string) (Choice, error) {
	choice, err := c.chooseMessages(ctx, name)
	if err != nil {
		return choice, err
	}
	if err = c.takeNewestAccess(ctx, &choice); err != nil {
		choice.Close()
	}
	return choice, err
}

func (c *Catalog) chooseMessages(ctx context.Context, name string) (Choice, error) {
	if name != "" {
		c.warnOfFutureDates()
		return c.Open(ctx, name)
	}
	choice, err := c.Choose(ctx, backup.Wanted{})
	rejected := choice.PassedOver
	if err == nil || ctx.Err() != nil || len(rejected) == 0 {
		return choice, err
	}
	if i := slices.IndexFunc(rejected, isUsable); i >= 0 && bus.CodeOf(err) == bus.NotFound {
		choice, err = c.Open(ctx, rejected[i].Name)
		choice.PassedOver = rejected[:i]
		return choice, err
	}
	if last := rejected[len(rejected)-1]; last.fetchErr != nil {
		err = bus.E(bus.Unavailable, "%w", last.fetchErr).WithHint("%s. %s", bus.ShellLiteral(fetchHint), ignoreHint(last.Candidate))
	}
	return choice, err
}
