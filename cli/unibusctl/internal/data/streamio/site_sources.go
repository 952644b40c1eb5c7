package streamio

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// This file has what differs for a source whose origin is at a remote site.

// FoundOrigin says what a site has under the name of a source's origin.
type FoundOrigin int

// What a site can have.
const (
	UnknownOrigin FoundOrigin = iota // the site didn't answer, or its answer doesn't fit the position
	SameOrigin                       // the stream that the source has read
	NewOrigin                        // a stream with none of the messages that the source has read, or no stream
)

// carrierMargin is how long a carrier must last for a site's position to rely on it. The restore has to finish in that time.
const carrierMargin = time.Hour

// SetSite records that the origin is at a site, and sets IsOtherOrigin. of is the stream that has the source.
//
// A restore never replaces a site's stream. So a carrier that has the origin's identity keeps it, and the servers compare it
// themselves whenever the site links.
func (p *SourcePosition) SetSite(site bus.Handle, found FoundOrigin, of jsapi.StreamConfig) {
	words, _ := sourceWords(p.carried.Header)
	isCarried := len(words) == sourceHeaderWords && !p.carried.IsExpired(of, time.Now().Add(carrierMargin))
	p.site = site
	p.IsOtherOrigin = isCarried || found != SameOrigin
	p.mayRepeat = !isCarried && found == UnknownOrigin && p.Reached > 0 && p.Consumer == nil
}

func (p SourcePosition) describe() string {
	if p.site == "" {
		return p.Name
	}
	return fmt.Sprintf("%s at site %s", p.Name, p.site)
}

func (p SourcePosition) siteWarning() string {
	switch {
	case !p.mayRepeat:
		return ""
	case p.carrier > 0: // the server then ignores opt_start_seq
		return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream",
			p.describe(), p.Reached)
	}
	return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream. "+
		"If the site's stream wasn't recreated, set opt_start_seq %d for that source before the site reconnects, "+
		"and set it back to 1 once a new message has arrived",
		p.describe(), p.Reached, p.Reached+1)
}
