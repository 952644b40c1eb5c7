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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/wording"
)

// This file chooses among the backups in a Catalog.

// Trust has the keys that identify and decrypt a cluster's backups.
type Trust struct {
	Signers []string // the public keys that may have signed a backup
	Keys    []age.Identity
	Origin  string // where the keys are from, for messages
}

// Trust returns the keys in the recovery file that verify and decrypt the cluster's backups.
func (f *File) Trust() Trust {
	signers := signersOf(func(name string) []byte { return f.Secrets[name] })
	return Trust{Signers: signers, Keys: f.Secrets.BackupKeys(), Origin: "the recovery file"}
}

// SignersIn returns the public keys that sign backups, according to the directory secrets: the operator's and the
// nodes'.
func SignersIn(secrets string) []string {
	return signersOf(func(name string) []byte {
		seed, _ := userfile.ReadFile(filepath.Join(secrets, name), userfile.MaxFileSize) // an unreadable key just isn't trusted
		return seed
	})
}

// signersOf returns the public keys of the operator's and the nodes' backup signing keys, including the next and old
// ones during a rotation. read returns the contents of a key file. Missing or invalid keys are skipped.
func signersOf(read func(name string) []byte) (signers []string) {
	for _, key := range nodeconf.Keys() {
		if key.Name != "ops" && key.Name != "membership-ctrl" { // the operator's key, and the one with which the nodes sign
			continue
		}
		for _, name := range generations(key.File()) {
			if public, err := key.Public(userfile.NormalizeText(read(name))); err == nil {
				signers = append(signers, public)
			}
		}
	}
	return signers
}

// open verifies that the fetched file c is signed by a trusted key, and decrypts it. The caller must close the result.
func (t Trust) open(ctx context.Context, c *Candidate) (*backup.Restorable, error) {
	if c.fetchErr != nil {
		return nil, c.fetchErr
	}
	if c.Signer == "" {
		return nil, bus.E(bus.Invalid, "%s cannot be read, or is not a backup", c)
	}
	if !slices.Contains(t.Signers, c.Signer) {
		return nil, bus.E(bus.Invalid, "%s is not signed by a key of %s; it claims to be signed by %s",
			c, t.Origin, wording.Quote(c.Signer)).WithHint(signerHint)
	}

	f, err := backup.Open(ctx, c.path, c.Signer)
	if err != nil {
		return nil, c.invalidError(err)
	}
	r, err := backup.Read(ctx, c.Name, f, t.Keys)
	if err != nil {
		f.Close()
		return nil, c.invalidError(err)
	}
	return r, nil
}

// check verifies and decrypts a fetched backup, and shows the progress on the console. The caller must close the
// result.
func (c *Catalog) check(ctx context.Context, b *Candidate) (*backup.Restorable, error) {
	r, err := c.Trust.open(longwork.WithLog(ctx, c.Console.Infof), b)
	if err != nil {
		return nil, cmp.Or(ctx.Err(), err)
	}
	return r, nil
}

const signerHint = "only if you know that the signing key used to belong to this cluster, accept it with --signer KEY"

// invalidError returns err as a bus.Invalid error that names the backup instead of its temporary file.
func (c *Candidate) invalidError(err error) error {
	return bus.E(bus.Invalid, "%s", strings.ReplaceAll(err.Error(), c.path, c.String()))
}

// Choice is the chosen backup, opened, along with the reasons for rejecting any newer ones.
type Choice struct {
	*backup.Restorable
	Full       *Candidate // provides the messages
	Access     *Candidate // provides the users and their permissions
	PassedOver []Rejection
}

// CheckForDrill returns an error if a recovery would have to fall back on an older or incomplete backup. A recovery continues
// in that case, but the purpose of a drill is to find such problems in time.
func (c Choice) CheckForDrill() error {
	for _, r := range c.PassedOver {
		if r.Err != nil {
			return bus.E(bus.Invalid, "the test restore failed: %w", r.Err).WithHint("unibusctl backup now; to test the previous "+
				"backup: unibusctl backup drill %s", c.Full.Name)
		}
	}
	if c.Full.Kind == Incomplete || c.Lacks(backup.Wanted{}) != "" { // the empty Wanted asks about the whole backup
		return bus.E(bus.NotFound, "there is no complete backup, so a recovery would use the incomplete backup %s", c.Full).
			WithHint("unibusctl backup now; to test the incomplete backup: unibusctl backup drill %s", c.Full.Name)
	}
	return nil
}

// Rejection is a backup that was not chosen.
type Rejection struct {
	*Candidate
	Err     error  // why the backup can't be used at all
	Lacks   string // if Err is nil, what the backup is missing
	Holds   string // what it has instead
	Similar string // a name in the backup, of which the wanted one may be a misspelling
}

func (r Rejection) String() string {
	if r.Err != nil {
		return r.Err.Error()
	}
	return fmt.Sprintf("%s of %s: %s%s", r.Name, wording.FormatTime(&r.CreatedAt), r.Lacks, r.suggest())
}

func (r Rejection) suggest() string {
	if r.Similar == "" {
		return ""
	}
	return "; did you mean " + r.Similar + "?"
}

// maxSearched limits the backups that Choose examines, so that a mistyped name doesn't download months of them.
const maxSearched = 12

// maxWithSimilar ends the search sooner if a typing error is likely. It allows for one day's backups, because a deleted
// stream may have had a sibling with a similar name.
const maxWithSimilar = 3

// Choose opens the newest correctly signed full backup that has everything in wanted. It tries the backups from the
// newest down, and warns about each that it passes over. A backup that is dated in the future could be of any age, so
// it is tried last.
//
// c.List can have several copies of one backup, under the same name but from different sources.
func (c *Catalog) Choose(ctx context.Context, wanted backup.Wanted) (choice Choice, err error) {
	c.warnOfFutureDates()

	// isWorthTrying reports whether b should still be tried, given the rejections that the loop below has added to
	// choice.PassedOver so far. It rules out:
	//   - state backups, which have no messages
	//   - files that were already rejected
	//   - backups that would lack the same thing as a rejected one. If that one was unreadable instead (Err), then
	//     another copy may still be fine.
	isWorthTrying := func(b *Candidate) bool {
		return b.Kind != State && !slices.ContainsFunc(choice.PassedOver, func(rejected Rejection) bool {
			return rejected.Candidate == b || (rejected.Err == nil && b.lacksSameAs(rejected.Candidate, wanted))
		})
	}

	similarCount := 0
	for !hasSearchedEnough(choice.PassedOver, wanted) {
		b := c.fetchNewest(ctx, func(b *Candidate) bool { return isWorthTrying(b) && !c.IsInFuture(b) })
		if b == nil {
			b = c.fetchNewest(ctx, isWorthTrying)
		}
		if b == nil || ctx.Err() != nil {
			break
		}

		opened, rejection := c.openIfSuitable(ctx, b, wanted)
		if opened != nil {
			return Choice{Restorable: opened, Full: b, Access: b, PassedOver: choice.PassedOver}, nil
		}
		if ctx.Err() != nil {
			break
		}
		choice.PassedOver = append(choice.PassedOver, rejection)

		// A failed download says nothing about the backup. Unless another copy of it is left to try, stop here. Falling
		// back to an older backup would lose messages.
		hasOtherCopy := slices.ContainsFunc(c.List, func(other *Candidate) bool { return other.Name == b.Name && isWorthTrying(other) })
		if b.fetchErr != nil && !hasOtherCopy {
			return choice, b.fetchErr
		}

		c.Console.WarnAlways("a backup was passed over: %s", rejection)
		b.release()

		// Similar is set if the backup lacks a wanted name but has one much like it. That suggests a typing error, so
		// give up after a few such backups.
		if rejection.Similar != "" {
			similarCount++
		}
		if similarCount == maxWithSimilar {
			break
		}
	}
	return choice, cmp.Or(ctx.Err(), c.noChoiceError(choice.PassedOver))
}

// hasSearchedEnough reports whether Choose should give up after these rejections. If everything is wanted, no name can be
// mistyped, so only unusable files count. Backups of rc.8 must be opened to see what they lack, and any number of
// partial ones can follow the newest complete one.
func hasSearchedEnough(passedOver []Rejection, wanted backup.Wanted) bool {
	if wanted == (backup.Wanted{}) {
		passedOver = slices.DeleteFunc(slices.Clone(passedOver), isUsable)
	}
	return len(passedOver) >= maxSearched
}

// lacksSameAs reports whether c can be expected to lack what a rejected backup did. Frequent small backups, or a node
// that is down for a long time, leave many such files, which must not use up the search.
func (c *Candidate) lacksSameAs(rejected *Candidate, wanted backup.Wanted) bool {
	// Until a backup is fetched, its name only shows that something was left out. A much larger file may lack less.
	isUnfetchedPartial := c.scope == nil && strings.HasSuffix(c.Name, partialSuffix)
	omitsTheSame := c.omits() == rejected.omits()
	if isUnfetchedPartial {
		omitsTheSame = rejected.omits() != "" && c.Bytes < 2*rejected.Bytes
	}

	if wanted == (backup.Wanted{}) {
		return c.Name == rejected.Name || (omitsTheSame && c.Kind == Incomplete && rejected.Kind == Incomplete)
	}
	return c.Name == rejected.Name || (omitsTheSame && rejected.hasNoMessages())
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
			"If it is correct, the nodes' clocks were ahead.", wording.JoinFirst(names, 3, len(names)))
	}
}

// openIfSuitable opens the fetched backup b and returns it if it has everything in wanted. Otherwise it returns nil and
// the reason.
func (c *Catalog) openIfSuitable(ctx context.Context, b *Candidate, wanted backup.Wanted) (*backup.Restorable, Rejection) {
	opened, err := c.check(ctx, b)
	if err != nil {
		return nil, Rejection{Candidate: b, Err: err}
	}

	lacks := opened.Lacks(wanted)

	// A zero Wanted asks for everything, which a backup that its name marks as incomplete can't provide.
	if b.Kind == Incomplete && wanted == (backup.Wanted{}) {
		lacks = cmp.Or(lacks, "it is named as incomplete")
	}
	if lacks == "" {
		return opened, Rejection{}
	}

	defer opened.Close()

	// Tell the operator what the backup holds instead, and any name that the wanted one may be a misspelling of.
	return nil, Rejection{Candidate: b, Lacks: lacks, Holds: opened.Count(wanted), Similar: opened.FindSimilar(wanted)}
}

// isUsable reports whether a rejected backup is valid, and was only missing something.
func isUsable(r Rejection) bool { return r.Err == nil }

// describeEmpty explains that no full backup was found, and where the catalog has looked.
func (c *Catalog) describeEmpty() string {
	switch len(c.searched) {
	case 0:
		return "no backups could be listed"
	case 1:
		return c.searched[0] + " has no full backup"
	}
	return strings.Join(c.searched, ", ") + " have no full backup"
}

// noChoiceError returns the error for a search in which no backup was suitable. passedOver has the rejected backups,
// newest first.
func (c *Catalog) noChoiceError(passedOver []Rejection) error {
	switch {
	case len(passedOver) == 0:
		return bus.E(bus.NotFound, "%s", c.describeEmpty()).WithHint("specify where the backups are stored with --backups")
	case !slices.ContainsFunc(passedOver, isUsable): // none of them could even be opened
		return passedOver[0].Err
	}

	oldest := passedOver[len(passedOver)-1]
	suggestion := ""
	for _, r := range passedOver {
		suggestion = cmp.Or(suggestion, r.suggest())
	}
	return bus.E(bus.NotFound, "cannot find what you asked to restore: no backup since %s has all of that%s",
		wording.FormatTime(&oldest.CreatedAt), suggestion).
		WithHint("check the spelling, or specify an older or incomplete backup by name. To list the backups: %s", c.ListCommand())
}

// Open opens the backup with this name. If name is a local file, it is used directly. Otherwise Open tries each copy in
// the catalog until one can be verified.
func (c *Catalog) Open(ctx context.Context, name string) (Choice, error) {
	if localfile.Exists(name) {
		b, err := readCandidate(name)
		if err != nil {
			return Choice{}, err
		}
		r, err := c.check(ctx, b)
		return Choice{Restorable: r, Full: b, Access: b}, err // this one backup provides both the messages (Full) and the users (Access)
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

// ChooseForCluster chooses the backups from which to rebuild a lost cluster. The messages come from the named backup,
// or else the newest complete one, or else the newest incomplete one. The users and permissions come from whichever
// backup has the newest. Its hints suggest --ignore-backup, so the calling command must have that flag.
func (c *Catalog) ChooseForCluster(ctx context.Context, name string) (Choice, error) {
	choice, err := c.chooseMessages(ctx, name)
	if err != nil {
		return choice, err
	}
	if err = c.applyNewestAccess(ctx, &choice); err != nil {
		choice.Close()
	}
	return choice, err
}

// chooseMessages opens the backup that provides the messages for rebuilding a cluster: the named one, or else the
// newest complete one, or else the newest incomplete one.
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

	// No backup is complete, so settle for the newest valid one, preferably with messages.
	i := slices.IndexFunc(rejected, func(r Rejection) bool { return isUsable(r) && !r.hasNoMessages() })
	if i < 0 {
		i = slices.IndexFunc(rejected, isUsable)
	}
	if i >= 0 && bus.CodeOf(err) == bus.NotFound {
		choice, err = c.Open(ctx, rejected[i].Name)
		choice.PassedOver = rejected[:i]
		return choice, err
	}

	// If a download failed, explain how to retry it or to skip that backup.
	if last := rejected[len(rejected)-1]; last.fetchErr != nil {
		err = bus.E(bus.Unavailable, "%w", last.fetchErr).WithHint("%s. %s", bus.ShellLiteral(fetchHint), ignoreHint(last.Candidate))
	}
	return choice, err
}
