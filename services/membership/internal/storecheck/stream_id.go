package storecheck

import (
	"errors"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
)

// This file names replicas. A stream of unibus itself has its name as its ID. A stream of an application account has the ID
// ACCOUNT/STREAM, because programs may choose any name, even that of a stream of a room or of another account.

// SplitAccountStream returns the parts of the ID of a stream of an application account. It reports false for any other text.
func SplitAccountStream(id string) (account bus.AppAccount, stream string, ok bool) {
	name, stream, found := strings.Cut(id, "/")
	if !found {
		return "", "", false
	}
	account, err := bus.ParseAppAccount(name)
	return account, stream, err == nil && IsValidStreamName(stream)
}

// IsAccountStream reports whether id is that of a stream of an application account.
func IsAccountStream(id string) bool {
	_, _, ok := SplitAccountStream(id)
	return ok
}

// CompareIDs orders streams by their IDs, with those of accounts last, so that programs cannot push ours out of a bounded list.
func CompareIDs(a, b string) int {
	switch isAccountA, isAccountB := IsAccountStream(a), IsAccountStream(b); {
	case isAccountA == isAccountB:
		return strings.Compare(a, b)
	case isAccountA:
		return 1
	}
	return -1
}

// streamID returns the ID of a stream in an account as nats-server names it.
func streamID(natsAccount, stream string) string {
	if account, isApp := bus.AppAccountOf(natsAccount); isApp {
		return bus.AppStream{Account: account, Name: stream}.FullName()
	}
	return stream
}

func (l *ledger) id() string { return streamID(l.Account, l.Stream) }

func (l *ledger) isAppStream() bool {
	_, isApp := bus.AppAccountOf(l.Account)
	return isApp
}

// idPath returns the relative path of a directory for the stream with this ID.
func idPath(id string) string {
	if account, stream, ok := SplitAccountStream(id); ok {
		return filepath.Join(account.NATSAccount(), stream)
	}
	return id
}

// listIDs returns the IDs of the streams that have an entry in dir, as idPath names it.
func listIDs(dir string) (ids []string, err error) {
	names, err := listDir(dir)
	for _, name := range names {
		if _, isApp := bus.AppAccountOf(name); !isApp {
			ids = append(ids, name)
			continue
		}
		streams, listErr := listDir(filepath.Join(dir, name))
		err = errors.Join(err, listErr)
		for _, stream := range streams {
			ids = append(ids, streamID(name, stream))
		}
	}
	return ids, err
}
