// Package throttle limits what clients may use of the HTTPS server: requests per second, concurrent work and open
// connections. Its memory stays bounded however many clients there are, and its types are safe for concurrent use.
package throttle
