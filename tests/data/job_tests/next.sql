INCLUDE 'tables.sql';
${next};
