<?xml version="1.0" encoding="UTF-8"?>
<!-- Builds the starter together with its adapter, and installs neither. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.checkback</groupId>
  <artifactId>checkback-spring-reactor</artifactId>
  <version>0.1.0</version>
  <packaging>pom</packaging>

  <modules>
    <module>pom.xml</module>
    <module>shardingsphere</module>
  </modules>
</project>
