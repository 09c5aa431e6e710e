// The Go driver of the conformance suite. It reads lines `COMMAND KEY ARGUMENT...`, runs each in its own goroutine,
// and prints `KEY done`, `KEY error ...` or `KEY stopped`.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	"checkback.example/checkback"
)

var (
	databaseURL   = flag.String("database", "", "the database's URL")
	brokerAddress = flag.String("broker", "", "the broker's addresses")
	group         = flag.String("group", "", "the relay's group")
	topic         = flag.String("topic", "", "the topic of all messages")
	variant       = flag.String("variant", "sql", "sql, bun, pgx, gorm or gorm-prepared")
)

// resumes has a channel for each stopped key. It stays closed after `resume`.
var resumes sync.Map

func main() {
	flag.Parse()
	db, err := open(*databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	publisher, err := checkback.NewPublisher(checkback.PublisherConfig{Dialect: db.dialect, Group: *group})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		c := command{ctx: context.Background(), db: db, publisher: publisher, name: words[0], key: words[1], arguments: words[2:]}
		switch c.name {
		case "resume":
			if resume, ok := resumes.Load(c.key); ok {
				select {
				case <-resume.(chan struct{}):
				default:
					close(resume.(chan struct{}))
				}
			}
		case "allow":
			allowed.Store(c.key, true)
		default:
			go c.respond()
		}
	}
}

func (c command) respond() {
	response := "done"
	var err error
	switch c.name {
	case "record":
		response, err = c.record()
	case "is-ready":
		response = fmt.Sprint(lastConsumer.Load().isReady())
	case "misuse":
		response, err = c.misuse()
	default:
		err = c.run()
	}
	if err != nil {
		response = "error " + strings.Join(strings.Fields(err.Error()), " ")
	}
	fmt.Println(c.key, response)
}

func stop(key string) {
	resume, _ := resumes.LoadOrStore(key, make(chan struct{}))
	fmt.Println(key, "stopped")
	<-resume.(chan struct{})
}
