// Package netroute opens TLS connections to the nodes, directly or through an HTTP proxy, and remembers which way worked.
package netroute
