package oldcluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// SharedConsumer returns the name of the consumer through which a stream in the importer account will mirror or source
// o, a stream in another account, after the migration. The plan shares that consumer between the accounts, and the
// stream copy finds the share by this name.
func SharedConsumer(importer bus.AppAccount, stream string, o jsapi.Origin) string {
	if o.Consumer != nil {
		return o.Consumer.Name
	}

	// Derive the name from the reading stream and from what it reads (the origin's name and filters), so that each
	// mirror or source gets its own consumer.
	identity, _ := json.Marshal([]any{stream, o.Selection}) // can't fail: the values contain only strings
	digest := sha256.Sum256(identity)
	return fmt.Sprintf("to-%s-%x", importer, digest[:4])
}

// FiltersOf returns the subject filters of a mirror or source. An empty result means that it takes all subjects.
func FiltersOf(o jsapi.Origin) (filters []string) {
	if o.Filter != "" {
		return []string{o.Filter}
	}
	for _, t := range o.Transforms {
		filters = append(filters, cmp.Or(t.From, ">"))
	}
	return filters
}
