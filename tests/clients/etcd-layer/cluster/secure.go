package cluster

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A Secure cluster has one more gateway, which requires TLS. The other servers also accept plain connections, so that a
// test can prepare and inspect the cluster without a certificate.
type Secure struct {
	*Cluster
	// Endpoint and Site are the URLs of that gateway, for etcd's API and for the HTTP API.
	Endpoint, Site string
	directory      string
}

// StartSecure takes the settings of the gateway. It creates the certificates client-ada, client-eve and viewer-bob.
func StartSecure(t testing.TB, settings ...string) *Secure {
	host := Loopback()
	site, endpoint := host+":12050", host+":12051"
	s := &Secure{Endpoint: "https://" + endpoint, Site: "https://" + site, directory: t.TempDir()}
	for _, command := range []string{"init shop", "store " + host, "gateway " + host,
		"client ada --role client", "client eve --role client", "client bob --role viewer"} {
		arguments := slices.Concat([]string{"cert"}, strings.Fields(command), []string{"--directory", s.directory})
		Must(t, Program("tinykv-ctl", arguments...)().Run())
	}
	secured := func(owner string) []string {
		return []string{"security.ca=" + s.File("ca"), "security.certificate=" + s.File(owner), "security.key=" + s.File(owner+"-key")}
	}
	mixed := append(secured("store-"+host), "security.accept-plain=true")
	s.Cluster = Start(t, Options{Host: host, Scheduler: mixed, Store: mixed})
	Run(t, "secure", Program("tinykv-gateway",
		Set(append(secured("client-"+host), settings...), "--scheduler", s.Address, "--addr", site, "--etcd-addr", endpoint)...))
	awaitEndpoint(t, &http.Client{Transport: &http.Transport{TLSClientConfig: s.Anonymous()}}, s.Endpoint)
	return s
}

// File returns the path of a certificate or a key.
func (s *Secure) File(name string) string { return filepath.Join(s.directory, name+".pem") }

// Anonymous returns the configuration of a client without a certificate.
func (s *Secure) Anonymous() *tls.Config {
	authority, err := os.ReadFile(s.File("ca"))
	Must(s.t, err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	return config
}

// As returns the configuration of a client with a certificate.
func (s *Secure) As(name string) *tls.Config {
	pair, err := tls.LoadX509KeyPair(s.File(name), s.File(name+"-key"))
	Must(s.t, err)
	return &tls.Config{RootCAs: s.Anonymous().RootCAs, Certificates: []tls.Certificate{pair}}
}
