package checkbackgorm_test

import (
	"context"
	"log"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackgorm"
	"gorm.io/gorm"
)

// The service creates these when it starts.
var (
	db        *gorm.DB
	publisher *checkback.Publisher
)

func ExamplePublish() {
	ctx := context.Background()
	err := db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		if err := tx.Exec("INSERT INTO payments (order_id) VALUES (?)", "order-42").Error; err != nil {
			return err
		}
		return checkbackgorm.Publish(publisher, tx, checkback.Message{Topic: "ORDER_PAID", Body: []byte("order-42")})
	})
	if err != nil {
		log.Print(err)
	}
}
