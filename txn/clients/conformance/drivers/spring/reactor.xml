<?xml version="1.0" encoding="UTF-8"?>
<!-- Builds the driver and the example against make's copy of the starter, without installing it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>checkback</groupId>
  <artifactId>contract-spring-reactor</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <modules>
    <module>../../../../../target/spring-starter</module>
    <module>../../../../../target/spring-starter/example</module>
    <module>../../../../../target/spring-starter/shardingsphere</module>
    <module>pom.xml</module>
  </modules>
</project>
