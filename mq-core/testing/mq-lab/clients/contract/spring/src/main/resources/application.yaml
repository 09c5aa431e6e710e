spring:
  datasource.hikari:
    maximum-pool-size: 32
    minimum-idle: 0
  data.jpa.repositories.enabled: false
  aop.auto: false
---
spring:
  config.activate.on-profile: jdbc
  autoconfigure.exclude: org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration
