package oldcluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// SharedConsumer names the consumer through which a stream of importer reads an origin in another account after the move. The plan
// shares that consumer, and the copy finds the share by this name.
func SharedConsumer(importer bus.AppAccount, stream string, o jsapi.Origin) string {
	if o.Consumer != nil {
		return o.Consumer.Name
	}
	identity, _ := json.Marshal([]any{stream, o.Selection}) // these are only texts
	digest := sha256.Sum256(identity)
	return fmt.Sprintf("to-%s-%x", importer, digest[:4])
}

// FiltersOf returns the subjects that are taken from an origin. Without any, all are.
func FiltersOf(o jsapi.Origin) (filters []string) {
	if o.Filter != "" {
		return []string{o.Filter}
	}
	for _, t := range o.Transforms {
		filters = append(filters, cmp.Or(t.From, ">"))
	}
	return filters
}
