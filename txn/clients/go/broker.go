// The settings of a connection to the broker, and their defaults.

package checkback

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
)

// Broker says where to connect, and as which user. Its zero value takes all settings from the environment.
type Broker struct {
	// Address is the host:port at which a broker serves gRPC, or several of them, separated by ";". The first one that
	// accepts a connection is used. The default is $CHECKBACK_BROKER, or else 127.0.0.1:8081.
	Address string
	// AccessKey is the user's name. The default is $MQ_ACCESS_KEY. Credentials need TLS or a broker on this machine.
	AccessKey string
	// SecretKey is the user's secret. The default is $MQ_SECRET_KEY.
	SecretKey Secret
	// TLS turns TLS on. The default trusts the certificates in $MQ_CA_FILE, or else the system's if $MQ_TLS is "true".
	// Without any of these, connections are plaintext.
	TLS *tls.Config `json:"-"`
	// DialOptions are applied after this package's own, for example to add interceptors.
	DialOptions []grpc.DialOption `json:"-"`
}

// Secret is a string that fmt, log/slog and encoding/json show as "***".
// The exception is a [Broker] in an unexported field of your struct, whose secret fmt prints.
type Secret string

const maskedSecret = "***"

// Format masks the secret for every verb of package fmt.
func (Secret) Format(state fmt.State, _ rune) { fmt.Fprint(state, maskedSecret) }

// MarshalText masks the secret in JSON and in logs.
func (Secret) MarshalText() ([]byte, error) { return []byte(maskedSecret), nil }

func (b *Broker) applyDefaults() error {
	b.Address = cmp.Or(b.Address, os.Getenv("CHECKBACK_BROKER"), "127.0.0.1:8081")
	b.AccessKey = cmp.Or(b.AccessKey, credential("MQ_ACCESS_KEY"))
	b.SecretKey = cmp.Or(b.SecretKey, Secret(credential("MQ_SECRET_KEY")))
	if file := os.Getenv("MQ_CA_FILE"); b.TLS == nil && file != "" {
		certificates, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("read MQ_CA_FILE: %w", err)
		}
		b.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		if !b.TLS.RootCAs.AppendCertsFromPEM(certificates) {
			return fmt.Errorf("MQ_CA_FILE names %s, which has no PEM certificate", file)
		}
	}
	switch value := os.Getenv("MQ_TLS"); value {
	case "", "false":
	case "true":
		b.TLS = cmp.Or(b.TLS, &tls.Config{})
	default:
		return fmt.Errorf("MQ_TLS must be true or false, not %q", value)
	}
	return nil
}

// credential returns a variable without the byte order mark and the line break that it has if it holds a whole file.
func credential(variable string) string {
	return strings.Trim(os.Getenv(variable), "\ufeff\r\n")
}

// validate rejects incomplete or insecure settings, and returns the parsed addresses.
func (b *Broker) validate() ([]resolver.Address, error) {
	if (b.AccessKey == "") != (b.SecretKey == "") {
		return nil, errors.New("credentials need both AccessKey and SecretKey, or MQ_ACCESS_KEY and MQ_SECRET_KEY")
	}
	if b.TLS != nil && b.TLS.InsecureSkipVerify && b.TLS.VerifyConnection == nil && b.TLS.VerifyPeerCertificate == nil {
		return nil, errors.New("TLS must verify the broker: set RootCAs instead of InsecureSkipVerify")
	}
	var addresses []resolver.Address
	for address := range strings.SplitSeq(b.Address, ";") {
		address = strings.TrimSpace(address)
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, fmt.Errorf("the broker's address %q must be host:port", address)
		}
		// A host that intercepts the connection could reuse the signatures.
		if b.AccessKey != "" && b.TLS == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return nil, fmt.Errorf("credentials need a verified connection to %s: set Broker.TLS, MQ_CA_FILE or MQ_TLS=true", address)
		}
		serverName := address
		if b.TLS != nil && b.TLS.ServerName != "" {
			serverName = b.TLS.ServerName
		}
		addresses = append(addresses, resolver.Address{Addr: address, ServerName: serverName})
	}
	return addresses, nil
}
